"""Rate at which a backlog drains with concurrency = "auto", relative to fixed limits.

Each drain begins with a cold start, so its first half includes the growth of the limit.
The last row is an endpoint that serves four requests at once.

Fails if a hook is lost or altered, or if the sink gets a request while it is paused.
"""

import asyncio
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass

from .harness.checks import require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook
from .harness.node import Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.report import Table, milliseconds, percentile, ratio, verdict
from .harness.senders import HttpSender, send_all
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed

TARGET = 0.85
# A limit that cannot drain the backlog in this many seconds is not the best.
MAX_SECONDS = 30
WORKERS = 4
WORKER_LATENCY = 0.05


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_sinks(parser, SinkKind.HTTP, SinkKind.SQS)
    add_size(parser, "--latencies", [2, 20, 200], "request latencies in milliseconds")
    add_size(parser, "--limits", [16, 64, 256, 1024], "fixed limits")
    add_size(parser, "--hooks", 30_000, "backlog size")


@dataclass(frozen=True)
class Drain:
    # Hooks per second, of the whole backlog and of its second half.
    rate: float
    final_rate: float
    median_latency: float
    timeouts: int


async def drain(
    args: Namespace, kind: SinkKind, behavior: Behavior, limit: int | str, count: int
) -> Drain:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed, behavior)
        store = await create_store(bed, args.store)
        config = configuration(
            store.url, main=destination.sink(kind, concurrency=limit)
        )
        node = await Node.start(bed, config)
        await node.pause("main")
        await send_all(HttpSender(bed, node), (Hook("acme") for _ in range(count)), 64)
        require(not destination.requests, "the paused sink received requests")
        await node.resume("main")
        await bed.ledger.verify()

        requests = destination.requests
        middle, last = (bed.ledger.arrival_times[i] for i in (count // 2, -1))
        latencies = (request.ended_at - request.started_at for request in requests)
        return Drain(
            rate=count / (last - requests[0].started_at),
            final_rate=count / 2 / (last - middle),
            median_latency=percentile(latencies, 50),
            timeouts=destination.abandoned,
        )


async def compare(
    args: Namespace, kind: SinkKind, latency: float, table: Table
) -> None:
    batch = 1 if kind == SinkKind.HTTP else 10
    limits = [
        limit
        for limit in args.limits
        if args.hooks * latency / (limit * batch) < MAX_SECONDS
    ]
    fixed = {
        limit: await drain(args, kind, Behavior(latency), limit, args.hooks)
        for limit in limits or [max(args.limits)]
    }
    limit, best = max(fixed.items(), key=lambda entry: entry[1].rate)
    auto = await drain(args, kind, Behavior(latency), "auto", args.hooks)
    table.row(
        kind,
        milliseconds(latency),
        limit,
        f"{best.rate:.0f}",
        ratio(auto.rate, best.rate),
        ratio(auto.final_rate, best.final_rate),
        verdict(auto.final_rate >= TARGET * best.final_rate),
    )


async def run(args: Namespace) -> None:
    table = Table(
        "sink",
        "latency",
        "best limit",
        "its hooks/s",
        "auto",
        "second half",
        f"target {TARGET}",
    )
    for kind in args.sinks:
        for latency_ms in args.latencies:
            await compare(args, kind, latency_ms / 1000, table)

    small = Behavior(WORKER_LATENCY, workers=asyncio.Semaphore(WORKERS))
    auto = await drain(args, SinkKind.HTTP, small, "auto", 1500)
    table = Table("workers", "of their rate", "median latency", "timeouts", "3 x, none")
    table.row(
        WORKERS,
        ratio(auto.rate, WORKERS / WORKER_LATENCY),
        ratio(auto.median_latency, WORKER_LATENCY),
        auto.timeouts,
        verdict(auto.median_latency <= 3 * WORKER_LATENCY and auto.timeouts == 0),
    )
