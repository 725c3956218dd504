"""Three nodes under load while an asynchronous standby is promoted.

The old primary keeps running briefly after the promotion. Hooks that it accepts then
are not replicated. Deliveries that it settles then remain claimed on the new primary.
"""

import asyncio
import time
import uuid
from argparse import ArgumentParser, Namespace
from functools import partial

from .harness.checks import poll
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Node, configuration
from .harness.options import add_size, add_store
from .harness.postgres import APPLICATION_ROLE, NODE_ROLE, Server, connection_url
from .harness.senders import HttpSender, Sender, SqlSender, send_until
from .harness.store import StoreKind
from .harness.testbed import testbed

NODES = 3
CLIENTS_PER_KIND = 4
STRANDED_CLAIMS = 3


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.POSTGRES)
    add_size(parser, "--hooks", 3000, "hooks before, and again after, the promotion")
    add_size(parser, "--rate", 300, "maximum hooks per second")


async def promote_with_stranded_claims(
    primary: Server, standby: Server, sender: Sender, held: Destination
) -> None:
    """Replicates the claims of some deliveries, but not their failed attempts."""
    release = asyncio.Event()
    held.default = Behavior(release=release, request_failure_rate=1)
    for index in range(STRANDED_CLAIMS):
        await sender.send(Hook(f"tenant-{index}", source="held"))
    async for _ in poll("the held deliveries to start"):
        if held.in_flight >= STRANDED_CLAIMS:
            break

    await standby.catch_up_with(primary)
    await standby.promote()
    release.set()
    await primary.wait_until(
        "bool_and(attempts > 0) FROM deliveries WHERE sink = 'held'",
        "the old primary to record the failed attempts",
    )
    await primary.crash()
    held.default = Behavior()


async def stored_hooks(server: Server, ledger: Ledger) -> list[Hook]:
    """Hooks that the server has, or must have because it has their order."""
    ids = {uuid.UUID(bytes=raw) for raw in await server.query("SELECT id FROM hooks")}
    orders = set(await server.query("SELECT event_id FROM public.orders"))
    return [
        hook
        for hook in ledger.hooks.values()
        if hook.stored_id in ids or hook.event_id in orders
    ]


async def run(args: Namespace) -> None:
    async with testbed() as bed:
        ledger = Ledger()
        main = await Destination.start(bed, ledger)
        held = await Destination.start(bed, ledger)
        primary = await Server.primary(bed, args.dispatcher)
        standby = await Server.standby(bed, primary)
        config = configuration(
            connection_url(NODE_ROLE, primary, standby),
            main=main.sink(SinkKind.SQS),
            held=held.sink(SinkKind.HTTP, timeout_ms=120_000),
        )
        # The held deliveries must not be claimed again on the old primary.
        config["sources"]["held"]["retry"] = {"base_ms": 8000}
        nodes = [
            await Node.start(bed, args.dispatcher, config, f"node-{index}")
            for index in range(NODES)
        ]
        http = HttpSender(bed, ledger, *nodes)
        application_url = connection_url(APPLICATION_ROLE, primary, standby)
        senders: list[Sender] = []
        for _ in range(CLIENTS_PER_KIND):
            senders += [http, SqlSender(bed, ledger, application_url)]

        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for index, sender in enumerate(senders):
                new_hook = partial(Hook, f"tenant-{index}")
                rate = args.rate / len(senders)
                tasks.create_task(send_until(stop, sender, new_hook, rate))
            await ledger.wait_for_count(args.hooks)
            started_at = time.monotonic()
            await promote_with_stranded_claims(primary, standby, http, held)
            crashed_at = time.monotonic()
            await ledger.wait_for_count(len(ledger.first_arrivals) + args.hooks)
            stop.set()
        for node in nodes:
            await HttpSender(bed, ledger, node).send(Hook(node.name))

        hooks = list(ledger.hooks.values())
        stored = await stored_hooks(standby, ledger)
        before = [hook for hook in hooks if hook.accepted_at < started_at]
        after = [hook for hook in hooks if hook.sent_at > crashed_at]
        stranded = [hook for hook in hooks if hook.source == "held"]
        await ledger.verify(stored)
        # Replication lag can excuse the loss of none of these.
        await ledger.verify(before + stranded + after)
        for node in nodes:
            await node.wait_until_ready()
            await node.wait_until_drained()

        lost = sum(not hook.has_arrived for hook in hooks)
        resumed = min(hook.arrived_at for hook in after) - crashed_at
        recovered = max(hook.arrived_at for hook in stranded) - crashed_at
        print(f"all {len(stored)} hooks on the new primary arrived")
        print(f"not replicated: {len(hooks) - len(stored)}, of which {lost} were lost")
        print(f"duplicates: {ledger.duplicates}; HTTP retries: {http.retries}")
        print(f"first new hook delivered {resumed:.1f} s after the old primary stopped")
        print(f"{len(stranded)} stranded claims delivered after {recovered:.1f} s")
