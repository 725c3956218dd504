"""One tenant is swapped from sink to sink by API, under traffic and with a backlog.

Every hook must arrive exactly once, at a destination of its own tenant. PostgreSQL runs
three nodes, which take the swaps in turn. For Kafka, run under scripts/with_kafka.sh.
"""

import asyncio
import time
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass
from functools import partial
from typing import Self

from .harness.brokers import kafka_sink, nats_sink
from .harness.checks import poll, require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Config, Node, configuration
from .harness.options import add_size, add_store
from .harness.report import Table, milliseconds
from .harness.senders import HttpSender, send_until
from .harness.store import StoreKind, create_store
from .harness.testbed import Testbed, testbed

SWAPPED, NEIGHBOR, SHARED = "acme", "globex", "initech"
SEQUENCE = ["sqs", "kafka", "nats", "http", "sqs"]
# Per node. It is slow enough to leave a backlog for the next swap.
RATE_LIMIT = {"rate": 15, "burst": 1}


class Inbox:
    """A destination that belongs to one tenant."""

    sink: Config

    def __init__(self, ledger: Ledger, owner: str) -> None:
        self.received = 0
        self.misrouted = 0
        self._ledger = ledger
        self._owner = owner

    @classmethod
    async def start(cls, bed: Testbed, ledger: Ledger, owner: str, kind: str) -> Self:
        inbox = cls(ledger, owner)
        if kind == "kafka":
            inbox.sink = await kafka_sink(bed, inbox)
        elif kind == "nats":
            inbox.sink = await nats_sink(bed, inbox)
        else:
            destination = await Destination.start(bed, inbox)
            destination.default = Behavior(latency=0.02, jitter=0.05)
            inbox.sink = destination.sink(SinkKind(kind))
        return inbox

    def record_arrival(self, event_id: str, tenant: str, body: bytes) -> None:
        self.received += 1
        self.misrouted += tenant != self._owner
        self._ledger.record_arrival(event_id, tenant, body)

    async def wait_for(self, count: int) -> None:
        async for _ in poll(f"{count} hooks at {self.sink['kind']}", interval=0.01):
            if self.received >= count:
                return


@dataclass(frozen=True)
class Cluster:
    nodes: list[Node]
    ledger: Ledger
    sender: HttpSender

    def backlog(self) -> int:
        hooks = self.ledger.hooks.values()
        return sum(hook.tenant == SWAPPED and not hook.has_arrived for hook in hooks)

    async def fill_backlog(self, size: int) -> None:
        async for _ in poll(f"a backlog of {size} hooks", interval=0):
            if self.backlog() >= size:
                return
            await asyncio.gather(*(self.sender.send(Hook(SWAPPED)) for _ in range(32)))

    async def swap(self, step: int, sink: Config) -> None:
        # Every second swap also renames the sink, which moves the stored backlog.
        node = self.nodes[step % len(self.nodes)]
        await node.put_sinks(SWAPPED, sink | {"name": f"out-{step // 2}"})

    async def wait_for_tenant(self, tenant: str) -> None:
        for node in self.nodes:
            async for _ in poll(f"{node.name} to know {tenant}"):
                if await node.status(f"/v1/tenants/{tenant}/sinks") == 200:
                    break


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.POSTGRES, StoreKind.SQLITE)
    parser.add_argument(
        "--sinks",
        choices=sorted(set(SEQUENCE)),
        nargs="+",
        default=SEQUENCE,
        help=f"the tenant's sinks, in order (default: {' '.join(SEQUENCE)})",
    )
    add_size(parser, "--backlog", 2_000, "pending hooks at each swap")
    add_size(parser, "--hooks", 200, "hooks that each sink receives before its swap")
    add_size(parser, "--rate", 30, "hooks per second and tenant")


async def swap_through(args: Namespace, cluster: Cluster, stages: list[Inbox]) -> None:
    table = Table("from", "to", "backlog", "first arrival")
    for step in range(1, len(stages)):
        old, new = stages[step - 1], stages[step]
        await old.wait_for(args.hooks)
        await cluster.fill_backlog(args.backlog)
        backlog, started_at = cluster.backlog(), time.monotonic()
        limit = {} if new is stages[-1] else {"rate_limit": RATE_LIMIT}
        await cluster.swap(step, new.sink | limit)
        await new.wait_for(1)
        delay = milliseconds(time.monotonic() - started_at)
        table.row(old.sink["kind"], new.sink["kind"], backlog, delay)
    await stages[-1].wait_for(args.hooks)


async def run(args: Namespace) -> None:
    require(len(args.sinks) > 1, "--sinks needs at least two sinks")
    async with testbed() as bed:
        ledger = Ledger()
        stages = [await Inbox.start(bed, ledger, SWAPPED, kind) for kind in args.sinks]
        neighbor = await Inbox.start(bed, ledger, NEIGHBOR, "http")
        shared = await Inbox.start(bed, ledger, SHARED, "sqs")
        store = await create_store(bed, args.store, args.dispatcher)
        config = configuration(store.url, main=shared.sink)
        nodes = [
            await Node.start(bed, args.dispatcher, config, f"node-{index}")
            for index in range(3 if args.store == StoreKind.POSTGRES else 1)
        ]
        cluster = Cluster(nodes, ledger, HttpSender(bed, ledger, *nodes))
        await cluster.swap(0, stages[0].sink | {"rate_limit": RATE_LIMIT})
        # The same sink name in another tenant must not attract any hook.
        await nodes[0].put_sinks(NEIGHBOR, neighbor.sink | {"name": "out-0"})
        await cluster.wait_for_tenant(NEIGHBOR)

        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for tenant in (SWAPPED, NEIGHBOR, SHARED):
                new_hook = partial(Hook, tenant)
                tasks.create_task(send_until(stop, cluster.sender, new_hook, args.rate))
            await swap_through(args, cluster, stages)
            stop.set()

        await ledger.verify()
        for node in nodes:
            await node.wait_until_drained()
            dead = await node.metric("ankusa_queue_dead")
            require(dead == 0, f"{dead} deliveries were dead-lettered")
        misrouted = sum(inbox.misrouted for inbox in [*stages, neighbor, shared])
        require(misrouted == 0, f"{misrouted} hooks arrived at another tenant")
        require(ledger.duplicates == 0, f"{ledger.duplicates} hooks arrived twice")
        counts = ", ".join(f"{inbox.sink['kind']} {inbox.received}" for inbox in stages)
        print(f"{len(ledger.hooks)} hooks arrived once each; {SWAPPED}: {counts}")
