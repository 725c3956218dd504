"""A rename, a swap, a canary and a rollback on three nodes, in strict order.

The nodes' files change one at a time, while hooks arrive by HTTP and by enqueue. The
canary is one node with a wrong sink.

Fails if a hook is lost, overtaken or dead-lettered, if the canary's sink or the replaced
one receives a hook, or if delivery stops between two reloads.
"""

import asyncio
import time
from argparse import ArgumentParser, Namespace
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import pairwise

from .harness.checks import require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Config, Node, configuration
from .harness.options import add_size, add_store
from .harness.postgres import APPLICATION_ROLE, NODE_ROLE, Server, connection_url
from .harness.report import Table, milliseconds
from .harness.senders import HttpSender, Sender, SqlSender, traffic
from .harness.store import StoreKind
from .harness.testbed import testbed

NODES = 3
CLIENTS_PER_KIND = 3


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.POSTGRES)
    add_size(parser, "--hooks", 100, "hooks between two steps")
    add_size(parser, "--rate", 60, "maximum hooks per second")
    add_size(parser, "--canary-seconds", 600, "how long the canary stays")


@dataclass(frozen=True)
class Cluster:
    nodes: list[Node]
    ledger: Ledger
    hooks_per_step: int
    table: Table

    async def deliver_some(self) -> None:
        await self.ledger.wait_for_more(self.hooks_per_step)

    async def roll_out(self, config: Config, nodes: list[Node]) -> None:
        """Reloads one node after another, and requires deliveries after each."""
        for node in nodes:
            node.configure(config)
            await node.reload()
            await self.deliver_some()

    async def wait_for_active(self, count: int) -> None:
        await self.nodes[0].wait_for(
            "/v1/nodes",
            lambda page: sum(node["is_active"] for node in page["nodes"]) == count,
        )

    @asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        first, started_at = len(self.ledger.arrival_times), time.monotonic()
        yield
        await self.ledger.verify()
        dead = (await self.nodes[0].api("GET", "/v1/dlq"))["entries"]
        require(not dead, f"the {name} dead-lettered hooks: {dead[:3]}")
        times = self.ledger.arrival_times[first:]
        pause = max(later - earlier for earlier, later in pairwise(times))
        duration = round(time.monotonic() - started_at)
        self.table.row(name, duration, len(times), milliseconds(pause))


async def run(args: Namespace) -> None:
    async with testbed(args.dispatcher) as bed:
        jitter = Behavior(jitter=0.02)
        old, new, wrong = [await Destination.start(bed, jitter) for _ in range(3)]
        server = await Server.primary(bed)

        def routes(name: str, destination: Destination) -> Config:
            # A timeout on a busy machine would be allowed to reorder hooks.
            sink = destination.sink(SinkKind.HTTP, ordered=True, timeout_ms=60_000)
            config = configuration(connection_url(NODE_ROLE, server), main=sink)
            config["sources"]["main"]["sinks"] = [name]
            return config | {"sinks": {name: sink}}

        nodes = await Node.start_many(bed, routes("main", old), NODES)
        table = Table("phase", "seconds", "hooks", "longest pause")
        cluster = Cluster(nodes, bed.ledger, args.hooks, table)
        url = connection_url(APPLICATION_ROLE, server)
        senders: list[Sender] = [
            *(SqlSender(bed, url) for _ in range(CLIENTS_PER_KIND)),
            *[HttpSender(bed, *nodes)] * CLIENTS_PER_KIND,
        ]

        def new_hook(index: int) -> Hook:
            return Hook(f"tenant-{index}", key=f"tenant-{index}")

        async with traffic(senders, new_hook, args.rate):
            async with cluster.phase("no change"):
                await cluster.deliver_some()
            async with cluster.phase("rename"):
                await cluster.roll_out(routes("renamed", old), nodes)
                await cluster.wait_for_active(NODES)
            async with cluster.phase("swap"):
                await cluster.roll_out(routes("next", new), nodes)
                await cluster.wait_for_active(NODES)
            requests_at_old = old.requests
            async with cluster.phase("canary"):
                await cluster.roll_out(routes("typo", wrong), nodes[-1:])
                await cluster.wait_for_active(NODES - 1)
                status = await nodes[0].request("GET", "/v1/status")
                require('"rollout"' in status, f"no rollout in the status: {status}")
                await asyncio.sleep(args.canary_seconds)
            async with cluster.phase("rollback"):
                await cluster.roll_out(routes("next", new), nodes[-1:])
                await cluster.wait_for_active(NODES)

        await bed.ledger.verify()
        require(not wrong.requests, "the canary's destination received hooks")
        require(old.requests == requests_at_old, "the swap did not take effect")
        print(f"all {len(bed.ledger.hooks)} hooks arrived in order")
        print(f"duplicates: {bed.ledger.duplicates}; dead letters: 0")
