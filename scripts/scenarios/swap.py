"""One tenant is swapped from sink to sink by API, under traffic and with a backlog.

Every second swap also renames the sink. PostgreSQL runs three nodes, which take the swaps
in turn. SQS and HTTP are mocks; NATS and Kafka are real servers. For Kafka, run under
scripts/with_kafka.sh.

Fails if a hook is lost or dead-lettered, arrives twice, or reaches another tenant's sink.
"""

import asyncio
import time
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass

from .harness.brokers import kafka_sink, nats_sink
from .harness.checks import poll, require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Address, Hook, Ledger
from .harness.node import Config, Node, configuration
from .harness.options import add_size, add_store
from .harness.report import Table, milliseconds
from .harness.senders import HttpSender, traffic
from .harness.store import StoreKind, create_store
from .harness.testbed import Testbed, testbed

TENANTS = SWAPPED, NEIGHBOR, UNMANAGED = "acme", "globex", "initech"
SEQUENCE = ["sqs", "kafka", "nats", "http", "sqs"]
# Per node. It is slow enough to leave a backlog for the next swap.
RATE_LIMIT = {"rate": 15, "burst": 1}
SLOW = Behavior(latency=0.02, jitter=0.05)


@dataclass(frozen=True)
class Cluster:
    nodes: list[Node]
    ledger: Ledger
    sender: HttpSender

    def backlog(self) -> int:
        hooks = self.ledger.hooks.values()
        return sum(hook.tenant == SWAPPED and not hook.has_arrived for hook in hooks)

    async def wait_for(self, step: int, count: int) -> None:
        async for _ in poll(f"{count} hooks at sink {step}", interval=0.01):
            if self.ledger.received[Address(SWAPPED, generation=step)] >= count:
                return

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


async def start_sink(bed: Testbed, kind: str, address: Address) -> Config:
    if kind == "kafka":
        return await kafka_sink(bed, address)
    if kind == "nats":
        return await nats_sink(bed, address)
    return (await Destination.start(bed, SLOW)).sink(SinkKind(kind), address)


def servers_of(sink: Config) -> list[str]:
    if sink["kind"] == "sqs":
        return [sink["queue_url"]]
    return sink.get("servers") or sink.get("brokers") or []


async def swap_through(args: Namespace, cluster: Cluster, sinks: list[Config]) -> None:
    table = Table("from", "to", "backlog", "first arrival")
    for step in range(1, len(sinks)):
        old, new = sinks[step - 1], sinks[step]
        await cluster.wait_for(step - 1, args.hooks)
        await cluster.fill_backlog(args.backlog)
        backlog, started_at = cluster.backlog(), time.monotonic()
        limit = {} if new is sinks[-1] else {"rate_limit": RATE_LIMIT}
        await cluster.swap(step, new | limit)
        await cluster.wait_for(step, 1)
        delay = milliseconds(time.monotonic() - started_at)
        table.row(old["kind"], new["kind"], backlog, delay)
    await cluster.wait_for(len(sinks) - 1, args.hooks)


async def run(args: Namespace) -> None:
    require(len(args.sinks) > 1, "--sinks needs at least two sinks")
    async with testbed(args.dispatcher, excused=()) as bed:
        sinks = [
            await start_sink(bed, kind, Address(SWAPPED, generation=step))
            for step, kind in enumerate(args.sinks)
        ]
        neighbor = await start_sink(bed, "http", Address(NEIGHBOR))
        default = await start_sink(bed, "sqs", Address(UNMANAGED))
        store = await create_store(bed, args.store)
        config = configuration(store.url, main=default)
        endpoints = [server for sink in sinks for server in servers_of(sink)]
        config["managed_sinks"] = {"allow_endpoints": endpoints}
        nodes = await Node.start_many(bed, config, store.NODES)
        cluster = Cluster(nodes, bed.ledger, HttpSender(bed, *nodes))
        await cluster.swap(0, sinks[0] | {"rate_limit": RATE_LIMIT})
        # The same sink name in another tenant must not attract any hook.
        await nodes[0].put_sinks(NEIGHBOR, neighbor | {"name": "out-0"})
        await cluster.wait_for_tenant(NEIGHBOR)

        senders, rate = [cluster.sender] * len(TENANTS), args.rate * len(TENANTS)
        async with traffic(senders, lambda index: Hook(TENANTS[index]), rate):
            await swap_through(args, cluster, sinks)

        await bed.ledger.verify()
        for node in nodes:
            await node.wait_until_drained()
            dead = await node.metric("ankusa_queue_dead")
            require(dead == 0, f"{dead} deliveries were dead-lettered")
        # A duplicate may arrive until the nodes have drained.
        await bed.ledger.verify()
        print(f"{len(bed.ledger.hooks)} hooks arrived once each")
