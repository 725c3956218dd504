"""A dispatcher and two workers on a cluster whose nodes restart and crash."""

import time
from argparse import Namespace
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import cycle, pairwise

from ..harness.checks import ScenarioError, poll, require, wait_until
from ..harness.clusters import CLUSTERS, DEAD_LETTERS, HOOKS, NODES, Cluster
from ..harness.ledger import Hook, Ledger, random_id
from ..harness.node import Node, configuration
from ..harness.report import Table
from ..harness.senders import HttpSender, traffic
from ..harness.store import create_store
from ..harness.testbed import Testbed, testbed
from ..harness.worker import Worker

# Kafka records are keyed by tenant, and both workers' partitions need traffic.
TENANTS = [f"tenant{number}" for number in range(16)]
MAX_ATTEMPTS = 5


@dataclass(frozen=True)
class Pipeline:
    ledger: Ledger
    cluster: Cluster
    dispatcher: Node
    workers: list[Worker]

    async def check_delivery(self) -> None:
        """Requires that a new hook of each tenant, and all earlier ones, are handled."""
        goal = len(self.ledger.hooks) + len(TENANTS)
        await wait_until(lambda: len(self.ledger.hooks) >= goal, "new hooks")
        await self.check_conservation()

    async def check_conservation(self) -> None:
        try:
            await self.ledger.verify()
        finally:
            # A dead letter explains a missing hook better than the timeout does.
            dead = (await self.dispatcher.api("GET", "/v1/dlq"))["total"]
            require(dead == 0, f"the dispatcher dead-lettered {dead} hooks")
            dead = await self.cluster.dead_letters()
            require(dead == 0, f"the workers dead-lettered {dead} hooks")

    async def check_recovery(self) -> None:
        for worker in self.workers:
            # Otherwise, one worker could hide that the other has stalled.
            await worker.wait_for_hook()
        await self.check_delivery()
        for worker in self.workers:
            async for _ in poll(f"{worker.name} to be healthy", interval=0.5):
                if await worker.is_healthy():
                    break
        async for _ in poll("the dispatcher to be healthy", interval=0.5):
            status = await self.dispatcher.api("GET", "/v1/sinks")
            [sink] = status["sinks"]
            is_current = sink["state"] == "healthy" and not sink["lagging"]
            if is_current and not status["problems"]:
                break


async def restart_nodes(pipeline: Pipeline) -> None:
    for node in NODES:
        await pipeline.cluster.shut_down(node)
        await pipeline.cluster.start_nodes(node)


async def crash_node(node: int, pipeline: Pipeline) -> None:
    await pipeline.cluster.kill(node)
    await pipeline.check_delivery()
    await pipeline.cluster.start_nodes(node)


async def restart_workers(pipeline: Pipeline) -> None:
    for worker in pipeline.workers:
        await worker.shut_down()
        await pipeline.check_delivery()
        await worker.start()
        await worker.wait_for_hook()


FAULTS: dict[str, Callable[[Pipeline], Awaitable[None]]] = {
    "rolling restart": restart_nodes,
    **{f"crash of node {node}": partial(crash_node, node) for node in NODES},
    "worker restarts": restart_workers,
}


async def start_pipeline(bed: Testbed, broker: str, args: Namespace) -> Pipeline:
    cluster = await CLUSTERS[broker].start(bed)
    store = await create_store(bed, args.store)
    config = configuration(store.url, main=cluster.sink(HOOKS))
    dispatcher = await Node.start(bed, config, "dispatcher")
    policy = {"max_attempts": MAX_ATTEMPTS, "dead_letter": DEAD_LETTERS}
    workers = [
        Worker(bed, binary, cluster.source(HOOKS) | policy, f"worker-{index}")
        for index, binary in enumerate([args.worker, args.second_worker or args.worker])
    ]
    for worker in workers:
        await worker.start()
    return Pipeline(bed.ledger, cluster, dispatcher, workers)


def measure(pipeline: Pipeline, since: float) -> list[object]:
    """The table's figures for the hooks that were handled after `since`."""
    times = [worker.handled_at for worker in pipeline.workers]
    handled = [sum(at > since for at in each) for each in times]
    pause = max(b - a for each in times for a, b in pairwise(each) if b > since)
    delays = [
        hook.delivery_delay
        for hook in pipeline.ledger.hooks.values()
        if hook.has_arrived and hook.arrived_at > since
    ]
    shares = " + ".join(map(str, handled))
    return [
        shares,
        sum(handled) - len(delays),
        f"{pause:.1f} s",
        f"{max(delays):.1f} s",
    ]


def new_hook(tenant: str) -> Hook:
    """Each hook has its own body, so that the ledger notices swapped bodies."""
    return Hook(tenant, body=f'"{random_id()}"'.encode())


async def run_faults(broker: str, args: Namespace, table: Table) -> None:
    async with testbed(args.dispatcher) as bed:
        pipeline = await start_pipeline(bed, broker, args)
        sender, tenants = HttpSender(bed, pipeline.dispatcher), cycle(TENANTS)
        async with traffic([sender], lambda _: new_hook(next(tenants)), args.rate):
            await pipeline.check_recovery()
            for name, inject in FAULTS.items():
                started_at = time.monotonic()
                try:
                    await inject(pipeline)
                    await pipeline.check_recovery()
                except ScenarioError as error:
                    raise ScenarioError(f"{broker}, {name}: {error}") from error
                table.row(broker, name, *measure(pipeline, started_at))
        await pipeline.check_conservation()


async def run(args: Namespace) -> None:
    fault = "fault".rjust(max(map(len, FAULTS)))
    figures = ["handled", "duplicates", "longest pause", "longest delay"]
    table = Table("broker", fault, *figures)
    for broker in args.sinks:
        await run_faults(broker, args, table)
