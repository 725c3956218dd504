"""Delivery delay of good hooks behind a run of poison hooks of the same tenant.

The destination responds to each poison hook with 500. Fails if a good hook is lost.
"""

from argparse import ArgumentParser, Namespace

from .harness.destination import Behavior, Destination, Fault, Reply, SinkKind
from .harness.ledger import Hook
from .harness.node import Node, configuration
from .harness.options import add_size, add_store
from .harness.report import Table, verdict
from .harness.senders import HttpSender, send_all
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed

POISON = b'{"type":"poison"}'
TARGET = 30


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_size(parser, "--poison", 5000, "poison hooks")
    add_size(parser, "--good", 200, "good hooks")


async def run(args: Namespace) -> None:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed, Behavior(0.02))
        destination.faults.append(Fault(Reply.FAIL, lambda m: m.body == POISON))
        store = await create_store(bed, args.store)
        config = configuration(store.url, main=destination.sink(SinkKind.HTTP))
        sender = HttpSender(bed, await Node.start(bed, config))

        await send_all(sender, (Hook("acme", body=POISON) for _ in range(args.poison)))
        good = [Hook("acme") for _ in range(args.good)]
        await send_all(sender, good, clients=1)
        await bed.ledger.verify(good)

        longest = max(hook.delivery_delay for hook in good)
        table = Table("longest wait", "requests", f"within {TARGET} s")
        table.row(f"{longest:.1f} s", destination.requests, verdict(longest <= TARGET))
