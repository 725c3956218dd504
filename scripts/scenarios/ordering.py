"""Strict order per key while requests fail and nodes are killed.

Runs three nodes on PostgreSQL and one on SQLite. The mock fails 5% of messages and 5% of
batches, and does not deduplicate as a real FIFO queue would.

Fails if a hook is lost or altered, or if its first arrival precedes that of an earlier
hook of its key.
"""

import asyncio
import json
import time
from argparse import ArgumentParser, Namespace

from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook
from .harness.node import Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.report import Table
from .harness.senders import HttpSender, send_all
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed

UNRELIABLE = Behavior(jitter=0.01, failure_rate=0.05, batch_failure_rate=0.05)


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_sinks(parser, SinkKind.SQS_FIFO, SinkKind.HTTP)
    add_size(parser, "--hooks", 20_000, "hooks per sink")
    add_size(parser, "--keys", 200, "ordering keys")
    add_size(parser, "--tenants", 10, "tenants that the keys are spread over")
    add_size(parser, "--kills", 6, "SIGKILLs, spread evenly over the deliveries")
    parser.add_argument(
        "--unordered",
        action="store_true",
        help="control run without `ordered = true`, which is expected to fail",
    )


def customer_hook(customer: int, tenants: int) -> Hook:
    key = f"customer-{customer}"
    body = json.dumps({"data": {"customer": key}}).encode()
    return Hook(f"tenant-{customer % tenants}", key=key, body=body)


async def deliver(args: Namespace, kind: SinkKind, table: Table) -> None:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed, UNRELIABLE)
        store = await create_store(bed, args.store)
        sink = destination.sink(kind)
        if not args.unordered:
            sink |= {"ordered": True, "ordering_key": {"json": "data.customer"}}
        config = configuration(store.url, main=sink)
        nodes = await Node.start_many(bed, config, store.NODES)
        hooks = [
            customer_hook(index % args.keys, args.tenants)
            for index in range(args.hooks)
        ]

        started_at = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(send_all(HttpSender(bed, *nodes), hooks))
            for kill in range(1, args.kills + 1):
                due = args.hooks * kill // (args.kills + 1)
                await bed.ledger.wait_for_more(due - len(bed.ledger.arrival_times))
                await nodes[kill % len(nodes)].restart()
        await bed.ledger.verify()
        table.row(
            kind,
            len(bed.ledger.arrival_times),
            destination.failures,
            bed.ledger.duplicates,
            f"{time.monotonic() - started_at:.0f} s",
        )


async def run(args: Namespace) -> None:
    table = Table("sink", "arrived in order", "injected failures", "duplicates", "time")
    for kind in args.sinks:
        await deliver(args, kind, table)
