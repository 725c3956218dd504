"""An operator's routine work, performed under traffic."""

import time

from ..harness.checks import poll, require, wait_until
from ..harness.destination import Fault, Reply, SinkKind
from ..harness.ledger import CLOCK_MARGIN, NEVER, Address, Fate, Hook
from ..harness.node import Node
from .cluster import OWN, STRICT_ORDER, new_secret
from .provider import (
    IMPATIENT_TENANT,
    KEYS_PER_TENANT,
    SHORT_TIMEOUT,
    SWAPPED_TENANTS,
    plain_hook,
)
from .rig import Rig, Step

BACKLOG = 20


async def add_tenant(rig: Rig, tenant: str) -> None:
    await set_sink(rig, Address(tenant, OWN))
    # A node responds with 404 instead of 401 until it routes the tenant.
    probe = rig.provider.managed_hook(tenant, 0)
    async with rig.cluster.processes:
        for node in rig.cluster.nodes:
            async for _ in poll(f"{node.name} to know {tenant}"):
                if (await rig.provider.post(node, probe, "wrong")).status == 401:
                    break


async def swap_healthy_sink(rig: Rig) -> None:
    await _swap(rig, rig.rng.choice(SWAPPED_TENANTS))


async def swap_failing_sink(rig: Rig) -> None:
    tenant = rig.rng.choice(SWAPPED_TENANTS)
    with rig.destination.inject(_outage_of(rig, tenant)):
        await _swap(rig, tenant)


async def delete_tenant(rig: Rig) -> None:
    await _add_and_delete_tenant(rig)


async def erase_tenant(rig: Rig) -> None:
    tenant = await _add_and_delete_tenant(rig)
    await rig.cluster.call("DELETE", f"/v1/tenants/{tenant}?erase=true")


async def rotate_signing_secret(rig: Rig) -> None:
    cluster, provider = rig.cluster, rig.provider
    old, new = provider.secret, new_secret()
    await cluster.set_signing_secrets(new, old)
    provider.secret = new
    await wait_until(
        lambda: provider.in_flight_by_secret[old] == 0, "requests with the old secret"
    )
    await cluster.set_signing_secrets(new)
    async with cluster.processes:
        for node in cluster.nodes:
            status = (await provider.post(node, plain_hook("stale"), old)).status
            require(status == 401, f"the old secret got {status} from {node.name}")


async def back_up(rig: Rig) -> None:
    """Serves a restored backup, and reads hooks and dedupe keys from it."""
    cluster, tenant = rig.cluster, "archived"
    async with cluster.processes:
        # Pending hooks cannot expire, however long the backup takes.
        with rig.destination.inject(
            Fault(affects=lambda m: m.tenant == tenant, delay=NEVER)
        ):
            pending = await rig.provider.send_all(plain_hook(tenant) for _ in range(5))
            recent = rig.provider.sample_recent(30)
            async with cluster.database.restored_backup() as url:
                horizon = time.monotonic() - rig.plan.keep + CLOCK_MARGIN
                retained = [hook for hook in recent if hook.sent_at > horizon]
                node = await cluster.start_on_copy(url, {it.tenant for it in recent})
                try:
                    await _check_bodies(node, pending + retained)
                    await _check_keys(rig, node, pending + recent)
                finally:
                    await node.kill()


OPERATIONS: list[Step] = [
    swap_healthy_sink,
    swap_failing_sink,
    delete_tenant,
    rotate_signing_secret,
    back_up,
]


async def collect_dead_letters(rig: Rig) -> None:
    """Audits and discards the dead letters, which would otherwise never expire."""
    for entry in (await rig.cluster.call("GET", "/v1/dlq"))["entries"]:
        name = entry["sink_name"]
        sink = OWN if name.startswith(f"{entry['tenant_id']}:") else name
        reason = f"{entry['code']}: {entry['reason']}"
        rig.ledger.record_dead_letter(entry["dedupe_key"], sink, reason)
        await rig.cluster.call("DELETE", "/v1/dlq", {"id": entry["id"], "sink": name})


async def set_sink(rig: Rig, address: Address) -> None:
    kind = rig.rng.choice([SinkKind.HTTP, SinkKind.SQS, SinkKind.SQS_FIFO])
    # Every second swap also renames the sink, which moves the stored backlog.
    name = f"out-{(address.generation + 1) // 2}"
    sink = rig.cluster.sink(kind, address) | STRICT_ORDER | {"name": name}
    if address.owner == IMPATIENT_TENANT:
        sink["timeout_ms"] = SHORT_TIMEOUT * 1000
    await rig.cluster.call(
        "PUT", f"/v1/tenants/{address.owner}/sinks", {"sinks": [sink]}
    )
    rig.provider.generations[address.owner] = address.generation


async def _swap(rig: Rig, tenant: str) -> None:
    before = await rig.provider.send_all(_backlog(rig, tenant))
    await set_sink(rig, Address(tenant, OWN, rig.provider.generations[tenant] + 1))
    after = await rig.provider.send_all(_backlog(rig, tenant))
    await rig.ledger.wait_for(before + after)


async def _add_and_delete_tenant(rig: Rig) -> str:
    tenant = f"leaving-{rig.rng.getrandbits(32):08x}"
    await add_tenant(rig, tenant)
    orphans = _backlog(rig, tenant)
    for hook in orphans:
        hook.fate = Fate.ORPHANED
    with rig.destination.inject(_outage_of(rig, tenant)):
        await rig.provider.send_all(orphans)
        await rig.cluster.call("DELETE", f"/v1/tenants/{tenant}?deliveries=dead_letter")
        await rig.ledger.wait_for(orphans)
    return tenant


def _backlog(rig: Rig, tenant: str) -> list[Hook]:
    keys = (index % KEYS_PER_TENANT for index in range(BACKLOG))
    return [rig.provider.managed_hook(tenant, key) for key in keys]


def _outage_of(rig: Rig, tenant: str) -> Fault:
    address = Address(tenant, OWN, rig.provider.generations[tenant])
    return Fault(Reply.FAIL, lambda message: message.address == address)


async def _check_bodies(node: Node, hooks: list[Hook]) -> None:
    for hook in hooks:
        body = await node.request("GET", f"/v1/hooks/{hook.stored_id}/body")
        require(body.encode() == hook.body, f"the backup has another body for {hook}")


async def _check_keys(rig: Rig, node: Node, hooks: list[Hook]) -> None:
    for hook in hooks:
        async for _ in poll("the restored store to accept a redelivery"):
            receipt = await rig.provider.post(node, hook, rig.provider.secret)
            if receipt.status != 503:
                break
        require(
            receipt.stored_id == hook.stored_id or not rig.ledger.is_within_ttl(hook),
            f"the backup lacks the dedupe key of {hook}: {receipt}",
        )
