"""Three nodes under load while an asynchronous standby is promoted.

The old primary keeps running briefly after the promotion. Hooks that it accepts then
are not replicated. Deliveries that it settles then remain claimed on the new primary.

Fails if a hook is lost that the new primary has, or that was accepted before or after
the promotion; or if a node does not recover without a restart.
"""

import time
from argparse import ArgumentParser, Namespace

from .harness.checks import wait_until
from .harness.destination import Destination, Fault, Reply, SinkKind
from .harness.journal import Rule
from .harness.ledger import NEVER, Hook
from .harness.node import Node, configuration
from .harness.options import add_size, add_store
from .harness.postgres import APPLICATION_ROLE, NODE_ROLE, Server, connection_url
from .harness.senders import HttpSender, Sender, SqlSender, traffic
from .harness.store import StoreKind
from .harness.testbed import testbed

NODES = 3
# A retry can store a hook again whose first copy was not replicated.
EXCUSED = (Rule.ONCE, Rule.DEDUPLICATION)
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
    with held.inject(Fault(Reply.FAIL, delay=NEVER)) as fault:
        for index in range(STRANDED_CLAIMS):
            await sender.send(Hook(f"tenant-{index}", source="held"))
        await wait_until(lambda: len(fault.hits) == STRANDED_CLAIMS, "the deliveries")
        await standby.catch_up_with(primary)
        await standby.promote()
    with held.inject(Fault(Reply.FAIL)):
        await primary.wait_until(
            "bool_and(attempts > 0) FROM deliveries WHERE sink = 'held'",
            "the old primary to record the failed attempts",
        )
        await primary.crash()


async def stored_hooks(server: Server, hooks: list[Hook]) -> list[Hook]:
    """Hooks that the server has, or must have because it has their order."""
    ids = set(await server.query("SELECT encode(id, 'hex')::uuid::text FROM hooks"))
    orders = set(await server.query("SELECT event_id FROM public.orders"))
    return [hook for hook in hooks if hook.stored_id in ids or hook.event_id in orders]


async def run(args: Namespace) -> None:
    async with testbed(args.dispatcher, EXCUSED) as bed:
        main = await Destination.start(bed)
        held = await Destination.start(bed)
        primary = await Server.primary(bed)
        standby = await Server.standby(bed, primary)
        config = configuration(
            connection_url(NODE_ROLE, primary, standby),
            main=main.sink(SinkKind.SQS),
            held=held.sink(SinkKind.HTTP, timeout_ms=120_000),
        )
        # The held deliveries must not be claimed again on the old primary.
        config["sources"]["held"]["retry"] = {"base_ms": 8000}
        nodes = await Node.start_many(bed, config, NODES)
        http = HttpSender(bed, *nodes)
        application_url = connection_url(APPLICATION_ROLE, primary, standby)
        senders: list[Sender] = []
        for _ in range(CLIENTS_PER_KIND):
            senders += [http, SqlSender(bed, application_url)]

        async with traffic(senders, lambda index: Hook(f"tenant-{index}"), args.rate):
            await bed.ledger.wait_for_more(args.hooks)
            started_at = time.monotonic()
            await promote_with_stranded_claims(primary, standby, http, held)
            crashed_at = time.monotonic()
            await bed.ledger.wait_for_more(args.hooks)
        for node in nodes:
            await HttpSender(bed, node).send(Hook(node.name))

        hooks = list(bed.ledger.hooks.values())
        stored = await stored_hooks(standby, hooks)
        before = [hook for hook in hooks if hook.accepted_at < started_at]
        after = [hook for hook in hooks if hook.sent_at > crashed_at]
        stranded = [hook for hook in hooks if hook.source == "held"]
        await bed.ledger.verify(stored)
        # Replication lag can excuse the loss of none of these.
        await bed.ledger.verify(before + stranded + after)
        for node in nodes:
            await node.wait_until_ready()
            await node.wait_until_drained()

        lost = sum(not hook.has_arrived for hook in hooks)
        resumed = min(hook.arrived_at for hook in after) - crashed_at
        recovered = max(hook.arrived_at for hook in stranded) - crashed_at
        print(f"all {len(stored)} hooks on the new primary arrived")
        print(f"not replicated: {len(hooks) - len(stored)}, of which {lost} were lost")
        print(f"duplicates: {bed.ledger.duplicates}; HTTP retries: {http.retries}")
        print(f"first new hook delivered {resumed:.1f} s after the old primary stopped")
        print(f"{len(stranded)} stranded claims delivered after {recovered:.1f} s")
