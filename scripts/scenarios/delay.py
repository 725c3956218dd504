"""Delivery delay of enqueued hooks beside an open transaction and without notifications.

Fails if a hook is lost, or does not arrive while another transaction that has enqueued a
hook stays open.
"""

import asyncio
from argparse import ArgumentParser, Namespace

import psycopg

from .harness.destination import Destination, SinkKind
from .harness.ledger import Hook
from .harness.node import Node, configuration
from .harness.options import add_size, add_store
from .harness.postgres import APPLICATION_ROLE, NODE_ROLE, Server, connection_url
from .harness.report import Table, milliseconds, percentile
from .harness.senders import SqlSender, traffic
from .harness.store import StoreKind
from .harness.testbed import testbed

CLIENTS = 4


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.POSTGRES)
    add_size(parser, "--rate", 200, "maximum hooks per second")
    add_size(parser, "--seconds", 10, "length of each measurement")
    add_size(parser, "--open-seconds", 120, "how long the transaction stays open")


async def run(args: Namespace) -> None:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed)
        server = await Server.primary(bed)
        sink = destination.sink(SinkKind.SQS_FIFO)
        await Node.start(
            bed, configuration(connection_url(NODE_ROLE, server), main=sink)
        )
        url = connection_url(APPLICATION_ROLE, server)
        senders = [SqlSender(bed, url) for _ in range(CLIENTS)]
        table = Table("conditions          ", "hooks", "median", "p99")

        async def measure(conditions: str, seconds: int) -> None:
            first = len(bed.ledger.hooks)
            async with traffic(senders, lambda _: Hook("acme"), args.rate):
                await asyncio.sleep(seconds)
            await bed.ledger.verify()
            hooks = list(bed.ledger.hooks.values())[first:]
            delays = [hook.delivery_delay for hook in hooks]
            median, p99 = (milliseconds(percentile(delays, n)) for n in (50, 99))
            table.row(conditions, len(hooks), median, p99)

        await measure("usual", args.seconds)
        async with await psycopg.AsyncConnection.connect(url) as other:
            await other.execute("SELECT dispatch.enqueue('main', 'acme', '{}')")
            await measure("open transaction", args.open_seconds)
            await measure("after that time", args.seconds)
            await other.rollback()
        await server.query(
            "CREATE OR REPLACE FUNCTION notify_nodes() RETURNS void LANGUAGE sql AS ''"
        )
        await measure("no notifications", args.seconds)
