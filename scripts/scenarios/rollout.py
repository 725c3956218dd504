"""A rename, a swap, a canary and a rollback on three nodes, in strict order.

Hooks arrive by HTTP and by enqueue throughout. None may be lost, overtaken or
dead-lettered, and delivery must continue while the nodes disagree about a name.
"""

import asyncio
import json
import time
from argparse import ArgumentParser, Namespace
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

from .harness.checks import poll, require
from .harness.destination import Behavior, Destination, SinkKind
from .harness.ledger import Hook, Ledger
from .harness.node import Config, Node, configuration
from .harness.options import add_size, add_store
from .harness.postgres import APPLICATION_ROLE, NODE_ROLE, Server, connection_url
from .harness.report import Table, milliseconds
from .harness.senders import HttpSender, Sender, SqlSender, send_until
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
        delivered = len(self.ledger.first_arrivals)
        await self.ledger.wait_for_count(delivered + self.hooks_per_step)

    async def roll_out(self, config: Config, nodes: list[Node]) -> None:
        """Reloads one node after another, and requires deliveries after each."""
        for node in nodes:
            node.configure(config)
            await node.reload()
            await self.deliver_some()

    async def wait_for_active(self, count: int) -> None:
        async for _ in poll(f"{count} nodes to have the active file"):
            nodes = json.loads(await self.nodes[0].request("GET", "/v1/nodes"))["nodes"]
            if sum(node["is_active"] for node in nodes) == count:
                return

    @asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        first, started_at = len(self.ledger.first_arrivals), time.monotonic()
        yield
        await self.ledger.verify(list(self.ledger.hooks.values()))
        dead = json.loads(await self.nodes[0].request("GET", "/v1/dlq"))["entries"]
        require(not dead, f"the {name} dead-lettered hooks: {dead[:3]}")
        times = [hook.arrived_at for hook in self.ledger.first_arrivals[first:]]
        pause = max(later - earlier for earlier, later in pairwise(times))
        duration = round(time.monotonic() - started_at)
        self.table.row(name, duration, len(times), milliseconds(pause))


async def run(args: Namespace) -> None:
    async with testbed() as bed:
        ledger = Ledger()
        old, new, wrong = [await Destination.start(bed, ledger) for _ in range(3)]
        old.default = new.default = Behavior(jitter=0.02)
        server = await Server.primary(bed, args.dispatcher)

        def routes(name: str, destination: Destination) -> Config:
            # A timeout on a busy machine would be allowed to reorder hooks.
            sink = destination.sink(SinkKind.HTTP, ordered=True, timeout_ms=60_000)
            config = configuration(connection_url(NODE_ROLE, server), main=sink)
            config["sources"]["main"]["sinks"] = [name]
            return config | {"sinks": {name: sink}}

        nodes = [
            await Node.start(bed, args.dispatcher, routes("main", old), f"node-{index}")
            for index in range(NODES)
        ]
        table = Table("phase", "seconds", "hooks", "longest pause")
        cluster = Cluster(nodes, ledger, args.hooks, table)
        url = connection_url(APPLICATION_ROLE, server)
        senders: list[Sender] = [
            *(SqlSender(bed, ledger, url) for _ in range(CLIENTS_PER_KIND)),
            *[HttpSender(bed, ledger, *nodes)] * CLIENTS_PER_KIND,
        ]

        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for index, sender in enumerate(senders):
                new_hook = partial(Hook, f"tenant-{index}", key=f"tenant-{index}")
                rate = args.rate / len(senders)
                tasks.create_task(send_until(stop, sender, new_hook, rate))

            async with cluster.phase("no change"):
                await cluster.deliver_some()
            async with cluster.phase("rename"):
                await cluster.roll_out(routes("renamed", old), nodes)
                await cluster.wait_for_active(NODES)
            async with cluster.phase("swap"):
                await cluster.roll_out(routes("next", new), nodes)
                await cluster.wait_for_active(NODES)
            requests_at_old = len(old.requests)
            async with cluster.phase("canary"):
                await cluster.roll_out(routes("typo", wrong), nodes[-1:])
                await cluster.wait_for_active(NODES - 1)
                status = await nodes[0].request("GET", "/v1/status")
                require('"rollout"' in status, f"no rollout in the status: {status}")
                await asyncio.sleep(args.canary_seconds)
            async with cluster.phase("rollback"):
                await cluster.roll_out(routes("next", new), nodes[-1:])
                await cluster.wait_for_active(NODES)
            stop.set()

        await ledger.verify()
        require(not wrong.requests, "the canary's destination received hooks")
        require(len(old.requests) == requests_at_old, "the swap did not take effect")
        print(f"all {len(ledger.hooks)} hooks arrived in order")
        print(f"duplicates: {ledger.duplicates}; dead letters: 0")
