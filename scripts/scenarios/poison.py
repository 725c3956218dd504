"""Delivery delay of good hooks behind and inside a run of poison hooks of the same tenant.

The destination responds to each poison hook with 500. Fails if a good hook is lost.
"""

import time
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
TARGET = 10


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_size(parser, "--poison", 5000, "poison hooks")
    add_size(parser, "--position", 500, "poison hooks before and after the one inside")
    add_size(parser, "--good", 200, "good hooks")


def poison(tenant: str, count: int) -> list[Hook]:
    return [Hook(tenant, body=POISON) for _ in range(count)]


async def run(args: Namespace) -> None:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed, Behavior(0.02))
        destination.faults.append(Fault(Reply.FAIL, lambda m: m.body == POISON))
        store = await create_store(bed, args.store)
        config = configuration(store.url, main=destination.sink(SinkKind.HTTP))
        node = await Node.start(bed, config)
        sender = HttpSender(bed, node)
        table = Table("good hooks", "longest wait", "requests", f"within {TARGET} s")

        def report(place: str, wait: float) -> None:
            is_met = verdict(wait <= TARGET)
            table.row(place, f"{wait:.1f} s", destination.requests, is_met)

        await node.pause("main")
        inside = Hook("globex")
        await send_all(sender, poison("globex", args.position))
        await sender.send(inside)
        await send_all(sender, poison("globex", args.position))
        resumed_at = time.monotonic()
        await node.resume("main")
        await bed.ledger.verify([inside])
        report("inside", inside.arrived_at - resumed_at)

        await send_all(sender, poison("acme", args.poison))
        good = [Hook("acme") for _ in range(args.good)]
        await send_all(sender, good, clients=1)
        await bed.ledger.verify(good)
        report("behind", max(hook.delivery_delay for hook in good))
