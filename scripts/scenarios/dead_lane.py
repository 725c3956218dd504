"""Delivery rate of a healthy tenant, alone and beside a tenant whose hooks all fail.

Each measurement drains a backlog of the healthy tenant. The failing tenant has a large
backlog, which is at first untried. Later it consists of due retries, and gets ten new
hooks per second. With `sqs-fifo`, each hook has its own ordering key.

Fails if a hook of the healthy tenant is lost.
"""

import asyncio
import random
import statistics
import time
from argparse import ArgumentParser, Namespace

from .harness.checks import poll
from .harness.destination import Behavior, Destination, Fault, Reply, SinkKind
from .harness.ledger import EVENT_HEADER, Hook
from .harness.node import Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.report import Table, ratio, verdict
from .harness.senders import HttpSender, send_all, traffic
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed

TARGET = 0.9
# The first attempts that a failing tenant may make before its pace applies.
BURST = 6000


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_sinks(parser, SinkKind.HTTP, SinkKind.SQS_FIFO)
    add_size(parser, "--failing-hooks", 100_000, "backlog of the failing tenant")
    add_size(parser, "--hooks", 5000, "healthy hooks in each round")
    add_size(parser, "--rounds", 3, "rounds of each measurement, whose median counts")


async def measure(args: Namespace, kind: SinkKind, table: Table) -> None:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed, Behavior(0.02))
        sink = destination.sink(kind)
        if kind == SinkKind.SQS_FIFO:
            sink["ordering_key"] = {"header": EVENT_HEADER}
        store = await create_store(bed, args.store)
        node = await Node.start(bed, configuration(store.url, main=sink))
        sender = HttpSender(bed, node)

        passing_share = 0.0
        fault = Fault(
            Reply.FAIL,
            lambda it: it.tenant == "dead" and random.random() >= passing_share,
        )
        destination.faults.append(fault)

        async def fill(tenant: str, count: int) -> list[Hook]:
            await node.post(f"/v1/tenants/{tenant}/pause")
            hooks = [Hook(tenant) for _ in range(count)]
            await send_all(sender, hooks)
            await node.post(f"/v1/tenants/{tenant}/resume")
            return hooks

        async def drain() -> float:
            hooks = await fill("healthy", args.hooks)
            began = time.monotonic()
            await bed.ledger.verify(hooks)
            return len(hooks) / (max(hook.arrived_at for hook in hooks) - began)

        async def rate() -> float:
            return statistics.median([await drain() for _ in range(args.rounds)])

        async def report(backlog: str, alone: float) -> None:
            began, before = time.monotonic(), fault.hits["dead"]
            beside = await rate()
            failures = (fault.hits["dead"] - before) / (time.monotonic() - began)
            cells = (f"{failures:.0f}/s", f"{alone:.0f}/s", ratio(beside, alone))
            table.row(kind, backlog, *cells, verdict(beside >= TARGET * alone))

        async def wait_for_failures(count: int) -> None:
            for step in range(fault.hits["dead"], count, 500):
                async for _ in poll("attempts of the failing tenant"):
                    if fault.hits["dead"] >= step:
                        break

        # The first round raises the concurrency limit and opens the connections.
        await drain()
        alone = await rate()

        await fill("dead", args.failing_hooks)
        await wait_for_failures(min(BURST * 5 // 4, args.failing_hooks // 2))
        await report("untried", alone)

        # Each success ends the pace, so that the whole backlog is soon tried.
        passing_share = 0.002
        await wait_for_failures(args.failing_hooks * 99 // 100)
        passing_share = 0
        await asyncio.sleep(5)
        async with traffic([sender], lambda _: Hook("dead"), rate=10):
            await report("retries", alone)


async def run(args: Namespace) -> None:
    table = Table(
        "sink    ", "backlog", "failures", "rate alone", "beside", f"{TARGET} x"
    )
    for kind in args.sinks:
        await measure(args, SinkKind(kind), table)
