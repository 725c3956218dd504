"""Kills and the failover, each followed at once by redeliveries."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ..harness.checks import wait_until
from ..harness.ledger import Crash
from .cluster import new_secret
from .databases import Postgres
from .provider import TENANTS, invoice_hook
from .rig import Rig

BURST = 30
KEY_RETIRABLE = "older keys can be removed"


async def kill_node(rig: Rig) -> None:
    """Kills the node that has run longest, which on PostgreSQL is the leader."""
    nodes = rig.cluster.nodes
    async with _crash(rig):
        nodes.append(nodes.pop(0))
        await rig.cluster.restart(nodes[-1])


async def fail_over(rig: Rig) -> None:
    database = rig.cluster.database
    assert isinstance(database, Postgres)
    async with rig.cluster.processes:
        await database.add_standby()
    async with _crash(rig):
        await database.fail_over()


async def rotate_store_key(rig: Rig) -> None:
    """Changes `store.secrets_key`, which takes a restart of every node."""
    cluster = rig.cluster

    def confirmations() -> int:
        return sum(node.log.read_text().count(KEY_RETIRABLE) for node in cluster.nodes)

    await wait_until(confirmations, "the first key to be in use")
    earlier = confirmations()
    cluster.store_keys.insert(0, new_secret())
    for _ in range(len(cluster.nodes)):
        await rig.pause()
        await rig.perform(kill_node)
    await wait_until(lambda: confirmations() > earlier, "the secrets to be reencrypted")
    async with cluster.processes:
        cluster.store_keys.pop()


@asynccontextmanager
async def _crash(rig: Rig) -> AsyncIterator[None]:
    """Times the crash for the middle of a burst, just after a hook was acknowledged."""
    burst = [invoice_hook(tenant) for tenant in rig.rng.sample(TENANTS, BURST)]
    async with rig.cluster.processes, asyncio.TaskGroup() as tasks:
        earlier = rig.provider.sample_recent(BURST)
        sends = []
        for hook in burst:
            sends.append(tasks.create_task(rig.provider.send(hook)))
            await asyncio.sleep(0.002)
        await rig.rng.choice(sends)
        crash = Crash(time.monotonic())
        rig.ledger.crashes.append(crash)
        try:
            yield
        finally:
            crash.ended_at = time.monotonic()
    await rig.provider.redeliver(burst + earlier)
