"""Strict order per key while requests fail and nodes are killed.

Runs three nodes on PostgreSQL and one on SQLite.
"""

import asyncio
import json
import time
from argparse import ArgumentParser, Namespace

from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.report import Table
from .harness.senders import HttpSender, send_in_key_order
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed

UNRELIABLE = Behavior(jitter=0.01, request_failure_rate=0.05, entry_failure_rate=0.05)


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
    async with testbed() as bed:
        ledger = Ledger()
        destination = await Destination.start(bed, ledger)
        destination.default = UNRELIABLE
        store = await create_store(bed, args.store, args.dispatcher)
        sink = destination.sink(kind)
        if not args.unordered:
            sink |= {"ordered": True, "ordering_key": {"json": "data.customer"}}
        config = configuration(store.url, main=sink)
        nodes = [
            await Node.start(bed, args.dispatcher, config, f"node-{index}")
            for index in range(3 if args.store == StoreKind.POSTGRES else 1)
        ]
        hooks = [
            customer_hook(index % args.keys, args.tenants)
            for index in range(args.hooks)
        ]

        started_at = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(send_in_key_order(HttpSender(bed, ledger, *nodes), hooks))
            for kill in range(1, args.kills + 1):
                await ledger.wait_for_count(args.hooks * kill // (args.kills + 1))
                await nodes[kill % len(nodes)].restart()
        await ledger.verify()
        table.row(
            kind,
            len(ledger.first_arrivals),
            destination.failures,
            ledger.duplicates,
            f"{time.monotonic() - started_at:.0f} s",
        )


async def run(args: Namespace) -> None:
    table = Table("sink", "arrived in order", "injected failures", "duplicates", "time")
    for kind in args.sinks:
        await deliver(args, kind, table)
