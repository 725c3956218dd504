"""Rate at which a backlog drains, relative to the ceiling that latency allows.

The ceiling is requests in flight x batch size / latency. A FIFO queue allows one request
in flight per message group, and each tenant is one group.
"""

import itertools
import math
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass

from .harness.checks import require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.report import Table, milliseconds, ratio, verdict
from .harness.senders import HttpSender, send_in_key_order
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed

SQS_BATCH_SIZE = 10
MIN_SENDERS = 64
TARGET = 0.8


@dataclass(frozen=True)
class Case:
    kind: SinkKind
    latency: float
    tenants: int
    concurrency: int

    @property
    def ceiling(self) -> float:
        """Hooks per second."""
        batch_size = 1 if self.kind == SinkKind.HTTP else SQS_BATCH_SIZE
        in_flight = self.concurrency
        if self.kind == SinkKind.SQS_FIFO:
            in_flight = min(in_flight, self.tenants)
        return in_flight * batch_size / self.latency


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_sinks(parser, SinkKind.SQS, SinkKind.SQS_FIFO, SinkKind.HTTP)
    add_size(parser, "--latencies", [20, 200], "request latencies in milliseconds")
    add_size(parser, "--tenants", [1, 8, 100], "tenant counts")
    add_size(parser, "--concurrency", 8, "requests in flight")
    add_size(parser, "--seconds", 5, "backlog size, in seconds at the ceiling")


async def fill(sender: HttpSender, case: Case, count: int) -> None:
    # Each key belongs to one tenant, so the order of a FIFO group implies that of its keys.
    keys = case.tenants * math.ceil(MIN_SENDERS / case.tenants)
    hooks = [
        Hook(f"tenant-{index % case.tenants}", key=f"sender-{index % keys}")
        for index in range(count)
    ]
    await send_in_key_order(sender, hooks)


async def measure(args: Namespace, case: Case, table: Table) -> None:
    async with testbed() as bed:
        ledger = Ledger(checks_order=case.kind == SinkKind.SQS_FIFO)
        destination = await Destination.start(bed, ledger)
        destination.default = Behavior(case.latency)
        store = await create_store(bed, args.store, args.dispatcher)
        config = configuration(store.url, main=destination.sink(case.kind))
        config["dispatch"] = {"sink_concurrency": case.concurrency}
        node = await Node.start(bed, args.dispatcher, config)

        count = math.ceil(case.ceiling * args.seconds)
        await node.pause("main")
        await fill(HttpSender(bed, ledger, node), case, count)
        require(not destination.requests, "the paused sink received requests")
        await node.resume("main")
        await ledger.wait_for_count(count)
        await ledger.verify()

        requests = destination.requests
        elapsed = requests[-1].ended_at - requests[0].started_at
        busy = sum(request.ended_at - request.started_at for request in requests)
        rate = count / elapsed
        table.row(
            case.kind,
            milliseconds(case.latency),
            case.tenants,
            f"{busy / elapsed:.1f}",
            f"{count / len(requests):.1f}",
            f"{rate:.0f}",
            ratio(rate, case.ceiling),
            verdict(rate >= TARGET * case.ceiling),
        )


async def run(args: Namespace) -> None:
    table = Table(
        "sink",
        "latency",
        "tenants",
        "in flight",
        "batch size",
        "hooks/s",
        "of ceiling",
        f"target {TARGET}",
    )
    for kind, latency_ms, tenants in itertools.product(
        args.sinks, args.latencies, args.tenants
    ):
        case = Case(kind, latency_ms / 1000, tenants, args.concurrency)
        await measure(args, case, table)
