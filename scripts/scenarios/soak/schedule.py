"""The course of a run: what happens concurrently, and in which order."""

import asyncio
import random
import time
from dataclasses import replace

from ..harness.checks import poll
from ..harness.journal import Rule
from .crashes import fail_over, kill_node, rotate_store_key
from .databases import Postgres
from .faults import FAULTS, attempts_time_out
from .operations import OPERATIONS, add_tenant, collect_dead_letters, erase_tenant
from .provider import IMPATIENT_TENANT, SWAPPED_TENANTS
from .resources import Resources
from .retention import check_retention
from .rig import Rig, Step

PROGRESS_INTERVAL = 30


async def soak(rig: Rig, resources: Resources, rate: int) -> None:
    for tenant in (*SWAPPED_TENANTS, IMPATIENT_TENANT):
        await add_tenant(rig, tenant)
    stop_steps, stop_traffic, stop_watching = (asyncio.Event() for _ in range(3))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_watch(rig, resources, stop_watching))
        progress = tasks.create_task(_report_progress(rig))
        traffic = tasks.create_task(rig.provider.run(rate, stop_traffic))
        async with asyncio.TaskGroup() as steps:
            steps.create_task(_repeat(_fork(rig), FAULTS, stop_steps))
            steps.create_task(_repeat(_fork(rig), OPERATIONS, stop_steps))
            steps.create_task(_repeat(_fork(rig), [attempts_time_out], stop_steps))
            await _run_phases(rig, resources)
            stop_steps.set()
        stop_traffic.set()
        await traffic
        await rig.perform(drain)
        await rig.perform(check_retention)
        stop_watching.set()
        progress.cancel()
    await rig.perform(shut_down)


async def drain(rig: Rig) -> None:
    # The ledger reports and drops the hooks that take too long.
    while rig.ledger.pending:
        await asyncio.sleep(0.5)
        rig.ledger.sweep()
    node = rig.cluster.nodes[0]
    for gauge in ("queue_pending", "queue_dead", "queue_transfers", "config_broken"):
        async for _ in poll(f"ankusa_{gauge} to be zero", interval=1):
            if await node.metric(f"ankusa_{gauge}") == 0:
                break


async def shut_down(rig: Rig) -> None:
    await asyncio.gather(*(node.shut_down() for node in rig.cluster.nodes))


def _fork(rig: Rig) -> Rig:
    """Gives a task its own random sequence, which the others' timing cannot change."""
    return replace(rig, rng=random.Random(rig.rng.random()))


async def _run_phases(rig: Rig, resources: Resources) -> None:
    end = time.monotonic() + rig.plan.duration
    await _crash_phase(rig, [rotate_store_key])

    rig.journal.note("steady phase")
    resources.is_steady = True
    await asyncio.sleep(end - rig.plan.crash_phase - time.monotonic())
    resources.is_steady = False
    resources.report(rig.journal, rig.plan.is_judged)

    # An erase compacts the SQLite file, so it would hide growth in the steady phase.
    steps: list[Step] = [erase_tenant, kill_node]
    if isinstance(rig.cluster.database, Postgres):
        steps.append(fail_over)
    await _crash_phase(rig, steps)


async def _crash_phase(rig: Rig, first_steps: list[Step]) -> None:
    rig.journal.note("crash phase")
    end = time.monotonic() + rig.plan.crash_phase
    for step in first_steps:
        await rig.perform(step)
    while time.monotonic() + rig.plan.pause < end:
        await rig.pause()
        await rig.perform(kill_node)


async def _repeat(rig: Rig, steps: list[Step], stop: asyncio.Event) -> None:
    """Performs the steps in shuffled rounds. The first round is always completed."""
    is_first_round = True
    while True:
        for step in rig.rng.sample(steps, len(steps)):
            if not stop.is_set():
                await rig.pause()
            if stop.is_set() and not is_first_round:
                return
            await rig.perform(step)
        is_first_round = False


async def _watch(rig: Rig, resources: Resources, stop: asyncio.Event) -> None:
    cluster = rig.cluster
    while not stop.is_set():
        with rig.journal.checking(Rule.OPERATION, "monitoring"):
            async with cluster.processes:
                for node in cluster.nodes:
                    if node.exit_status is not None:
                        text = f"{node.name} exited with status {node.exit_status}"
                        rig.journal.violation(Rule.OPERATION, text)
                        await cluster.restart(node)
                await resources.sample(cluster)
            await collect_dead_letters(rig)
        rig.ledger.sweep()
        await asyncio.sleep(rig.plan.sample_interval)


async def _report_progress(rig: Rig) -> None:
    journal = rig.journal
    while True:
        await asyncio.sleep(PROGRESS_INTERVAL)
        journal.note(
            f"{journal.counts['hooks accepted']} hooks accepted, "
            f"{sum(bool(hook.pending_sinks) for hook in rig.ledger.pending)} pending, "
            f"{journal.violations.total()} violations"
        )
