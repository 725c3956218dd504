"""How several nodes share one tenant's backlog, a rate limit, a pause and a failure.

Compares the drain rate of five nodes with that of one, at a destination whose 400 ms of
latency limit each node. Then measures a cluster-wide rate limit while nodes join, leave
and crash, and the delivery delay beside a node that cannot reach the destination.
An ordered lane whose owner crashes waits for that node's lease: the gap is compared
with the rest of the lease, and the rate is measured from the end of the gap.

Fails if a hook is lost beside that node, if a sink that one node paused gets a request
from another, or if its backlog is miscounted or reaches a FIFO queue out of order.
"""

import asyncio
import time
from argparse import ArgumentParser, Namespace
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from dataclasses import dataclass

from .harness.checks import poll, require, wait_until
from .harness.destination import (
    Behavior,
    Destination,
    SinkKind,
    http_sink,
)
from .harness.ledger import Hook
from .harness.node import Config, Node, configuration
from .harness.options import add_size, add_store
from .harness.report import Table, percentile, ratio, verdict
from .harness.senders import HttpSender, send_all, send_at_rate
from .harness.store import PostgresStore, Store, StoreKind, create_store
from .harness.testbed import HOST, Testbed, testbed

LATENCY = 0.4
NODES = 5
RATE_LIMIT = 40
# Seconds.
LEASE = 15
# One poll of 750 ms finds the expired lease, and another the released deliveries.
TAKEOVER = 1.5


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.POSTGRES)
    add_size(parser, "--seconds", 10, "length of each measurement")


@dataclass(frozen=True)
class Cluster:
    args: Namespace
    bed: Testbed
    store: Store
    config: Config
    nodes: list[Node]

    async def add(self, sink: Config | None = None) -> None:
        config = self.config | ({"sinks": {"main": sink}} if sink else {})
        name = f"node-{len(self.nodes)}"
        self.nodes.append(await Node.start(self.bed, config, name))

    async def fill(self, count: int) -> None:
        hooks = [Hook("acme") for _ in range(count)]
        await send_all(HttpSender(self.bed, self.nodes[0]), hooks)

    async def rate(self) -> float:
        """Hooks per second, from now on."""
        before, started_at = len(self.bed.ledger.arrival_times), time.monotonic()
        await asyncio.sleep(self.args.seconds)
        count = len(self.bed.ledger.arrival_times) - before
        return count / (time.monotonic() - started_at)

    async def query(self, sql: str) -> list[int]:
        assert isinstance(self.store, PostgresStore)
        return await self.store.server.query(sql)

    async def owner(self) -> Node:
        """The node that has the only ordered lane. Crashed nodes must have expired."""
        # Nodes get their IDs in the order in which they start.
        ids = await self.query("SELECT id FROM nodes ORDER BY id")
        running = [node for node in self.nodes if node.exit_status is None]
        # The lane has no owner for a moment after its node has left.
        async for _ in poll("a node to take the lane"):
            if owners := await self.query("SELECT abs(node) FROM owners"):
                break
        [owner] = owners
        return dict(zip(ids, running, strict=True))[owner]


@asynccontextmanager
async def cluster(
    args: Namespace, latency: float, **options: object
) -> AsyncIterator[Cluster]:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed, Behavior(latency))
        store = await create_store(bed, args.store)
        sink = destination.sink(SinkKind.HTTP) | options
        started = Cluster(args, bed, store, configuration(store.url, main=sink), [])
        await started.add()
        yield started


async def scaling(args: Namespace, table: Table) -> None:
    # With an adaptive limit, the first node would drain the backlog alone.
    async with cluster(args, LATENCY, concurrency=8) as nodes:
        await nodes.fill(100 * (3 * args.seconds + 60))
        alone = await nodes.rate()
        for _ in range(NODES - 1):
            await nodes.add()
        together = await nodes.rate()
        for node in nodes.nodes:
            await node.shut_down()
            await node.restart()
        restarted = await nodes.rate()
        for name, rate in (("five nodes", together), ("after a restart", restarted)):
            table.row(
                name, ratio(rate, alone), "4 x one node", verdict(rate >= 4 * alone)
            )


async def crash_owner(nodes: Cluster, table: Table) -> None:
    """Kills the owner of the ordered lane, and returns when delivery resumes."""
    owner = await nodes.owner()
    await owner.kill()
    killed_at = time.monotonic()
    [lease_ms] = await nodes.query(
        "SELECT leased_until - now_ms() FROM nodes JOIN owners ON id = abs(node)"
    )
    limit = min(lease_ms / 1000, LEASE) + TAKEOVER
    # Its last requests may still arrive.
    await asyncio.sleep(1)
    arrivals = nodes.bed.ledger.arrival_times
    before = len(arrivals)
    await wait_until(lambda: len(arrivals) > before, "another node to take the lane")
    gap = arrivals[before] - killed_at
    table.row("owner's crash", f"{gap:.1f} s", f"{limit:.1f} s", verdict(gap <= limit))


async def rate_limit(args: Namespace, table: Table, is_ordered: bool) -> None:
    limit = {"rate": RATE_LIMIT, "scope": "cluster"}
    key = {"ordered": True, "ordering_key": {"header": "x-event-id"}}
    options = {"rate_limit": limit} | (key if is_ordered else {})
    async with cluster(args, 0.005, **options) as nodes:
        await nodes.fill(RATE_LIMIT * (5 * args.seconds + 30))

        async def join() -> None:
            for _ in range(NODES - 1):
                await nodes.add()

        async def leave() -> None:
            await nodes.nodes[0].shut_down()

        async def crash() -> None:
            owner = await nodes.owner() if is_ordered else None
            running = (node for node in nodes.nodes if node.exit_status is None)
            await next(node for node in running if node is not owner).kill()

        async def rate_during(change: Awaitable[None]) -> float:
            rate, _ = await asyncio.gather(nodes.rate(), change)
            return rate

        rates = [await nodes.rate()]
        rates += [await rate_during(join()), await rate_during(leave())]
        if is_ordered:
            await crash_owner(nodes, table)
            rates.append(await nodes.rate())
        rates.append(await rate_during(crash()))
        low, high = min(rates) / RATE_LIMIT, max(rates) / RATE_LIMIT
        table.row(
            "ordered rate limit" if is_ordered else "rate limit",
            f"{low:.2f} to {high:.2f} x",
            "within 20%",
            verdict(low >= 0.8 and high <= 1.2),
        )


async def failing_node(args: Namespace, table: Table) -> None:
    async with cluster(args, 0.005) as nodes:
        await nodes.add()
        await nodes.add(http_sink(f"http://{HOST}:{nodes.bed.reserve_port()}/hooks"))
        hooks = [Hook("acme") for _ in range(30 * args.seconds)]
        await send_at_rate(HttpSender(nodes.bed, *nodes.nodes), hooks, 30)
        await nodes.bed.ledger.verify()
        p99 = percentile((hook.delivery_delay for hook in hooks), 99)
        table.row("one failing node", f"p99 {p99:.2f} s", "-", "-")


async def pause(args: Namespace) -> None:
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed)
        store = await create_store(bed, args.store)
        sink = destination.sink(SinkKind.SQS_FIFO, timeout_ms=60_000)
        nodes = await Node.start_many(bed, configuration(store.url, main=sink), 3)
        await nodes[0].pause("main")
        hooks = [Hook(f"tenant-{n % 8}", key=str(n % 32)) for n in range(1_000)]
        await send_all(HttpSender(bed, *nodes), hooks)
        await nodes[0].wait_for("/v1/sinks", lambda s: s["waiting"] == len(hooks))
        require(not destination.requests, "the paused sink received requests")
        await nodes[0].resume("main")
        await bed.ledger.verify()
        await nodes[0].wait_for("/v1/sinks", lambda sinks: sinks["waiting"] == 0)


async def run(args: Namespace) -> None:
    await pause(args)
    table = Table("case              ", "result        ", "target", "verdict")
    await scaling(args, table)
    for is_ordered in (False, True):
        await rate_limit(args, table, is_ordered)
    await failing_node(args, table)
