"""Delivery delay of healthy tenants with and without three faulty tenants.

Requests of one faulty tenant always fail, those of another take four seconds, and the
third has no destination. All tenants send at the same rate.
"""

from argparse import ArgumentParser, Namespace

from .harness.checks import poll, require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Node, configuration
from .harness.options import add_sinks, add_size, add_store
from .harness.report import Table, milliseconds, percentile, ratio, verdict
from .harness.senders import HttpSender, send_at_rate
from .harness.store import StoreKind, create_store
from .harness.testbed import testbed

LATENCY = 0.005
FAULTY = {
    "poison": Behavior(LATENCY, request_failure_rate=1),
    "slow": Behavior(latency=4),
    "missing": Behavior(LATENCY, exists=False),
}


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_sinks(parser, SinkKind.HTTP, SinkKind.SQS_TEMPLATE)
    add_size(parser, "--tenants", 100, "tenants, including the faulty ones")
    add_size(parser, "--tenant-rate", 3, "hooks per second and tenant")
    add_size(parser, "--seconds", 20, "length of each measurement")


async def measure(args: Namespace, kind: SinkKind, tenants: list[str]) -> float:
    """Returns the p99 delivery delay of the healthy tenants."""
    async with testbed() as bed:
        ledger = Ledger()
        destination = await Destination.start(bed, ledger)
        destination.default = Behavior(LATENCY)
        store = await create_store(bed, args.store, args.dispatcher)
        config = configuration(store.url, main=destination.sink(kind))
        node = await Node.start(bed, args.dispatcher, config)
        sender = HttpSender(bed, ledger, node)
        rate = args.tenant_rate * len(tenants)

        # Opens connections and instantiates the template before the measurement.
        await send_at_rate(sender, map(Hook, tenants), rate)
        await ledger.verify()

        destination.overrides = FAULTY
        hooks = [Hook(tenant) for tenant in tenants * args.tenant_rate * args.seconds]
        await send_at_rate(sender, hooks, rate)
        healthy = [hook for hook in hooks if hook.tenant not in FAULTY]
        await ledger.verify(healthy)

        # The faulty tenants lose nothing either, once their destinations work.
        destination.overrides = {}
        async for _ in poll("the hooks of the faulty tenants", interval=1):
            if all(hook.has_arrived for hook in hooks):
                break
            await node.resume("main")
            await node.post("/v1/replays", kind="dlq")
        return percentile((hook.delivery_delay for hook in healthy), 99)


async def run(args: Namespace) -> None:
    healthy = [f"tenant-{index}" for index in range(args.tenants - len(FAULTY))]
    require(bool(healthy), f"--tenants must be greater than {len(FAULTY)}")
    table = Table("sink", "p99 alone", "p99 with faulty", "ratio", "2 x or +100 ms")
    for kind in args.sinks:
        alone = await measure(args, kind, healthy)
        shared = await measure(args, kind, [*FAULTY, *healthy])
        table.row(
            kind,
            milliseconds(alone),
            milliseconds(shared),
            ratio(shared, alone),
            verdict(shared <= max(2 * alone, alone + 0.1)),
        )
