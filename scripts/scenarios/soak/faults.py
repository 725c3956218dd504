"""Faults of destinations, with the checks of containment, backpressure and recovery.

A fault lasts until hooks outside its scope have arrived, so containment is judged
without a limit on latency.
"""

import asyncio
import time

from .audit import Event, Fate, Message
from .cluster import BILLING, ORDERED, QUEUES
from .endpoints import RETRY_AFTER, Fault, Reply
from .journal import Rule
from .provider import TENANTS, invoice_event, ordered_event, plain_event
from .rig import Rig, Step, wait_until, wait_until_finished

BACKLOG = 30
# Seconds added to the promised recovery time for a busy machine, and again for each
# crash, whose deliveries wait for a lease to expire.
ALLOWANCE = 30
# Per node: the default `concurrency`, and the probes that an open breaker admits.
SLOTS, PROBES = 8, 2


async def tenant_fails(rig: Rig) -> None:
    await _afflict_tenant(rig, Reply.FAIL, QUEUES, BILLING)


async def tenant_hangs(rig: Rig) -> None:
    await _afflict_tenant(rig, Reply.HANG, QUEUES, BILLING)


async def queue_throttles(rig: Rig) -> None:
    await _afflict_tenant(rig, Reply.THROTTLE, QUEUES)


async def endpoint_throttles(rig: Rig) -> None:
    started_at, earlier_resets = time.monotonic(), rig.cluster.resets
    fault = await _afflict_tenant(rig, Reply.THROTTLE, BILLING)
    nodes = len(rig.cluster.nodes)
    bursts = nodes + rig.cluster.resets - earlier_resets
    periods = (time.monotonic() - started_at) / RETRY_AFTER + 1
    limit = bursts * SLOTS + nodes * PROBES * periods
    text = f"{fault.hits} requests during a throttle that allows {limit:.0f}"
    rig.journal.judge(Rule.BACKPRESSURE, fault.hits <= limit, text)


async def sink_fails(rig: Rig) -> None:
    sink = rig.rng.choice([BILLING, ORDERED])
    tenants = rig.rng.sample(TENANTS, BACKLOG)
    events = {
        BILLING: [invoice_event(tenant) for tenant in tenants],
        ORDERED: [ordered_event(tenant, 0) for tenant in tenants],
    }
    victims = events.pop(sink)
    [bystanders] = events.values()
    fault = Fault(Reply.FAIL, lambda message: message.address.sink == sink)
    await _endure(rig, fault, victims, bystanders[:3], sink)


async def hook_blocks_its_key(rig: Rig) -> None:
    tenant = rig.rng.choice(TENANTS)
    victims = [ordered_event(tenant, 0) for _ in range(5)]
    fault = Fault(Reply.FAIL, lambda message: message.event_id == victims[0].id)
    await _endure(rig, fault, victims, [ordered_event(tenant, 1)])


async def hooks_are_poison(rig: Rig) -> None:
    tenant = rig.rng.choice(TENANTS)
    poison = [ordered_event(tenant, 0), *(invoice_event(tenant) for _ in range(6))]
    for event in poison:
        event.fate = Fate.POISON
    await rig.provider.send_all(poison)
    await _check_containment(rig, [ordered_event(tenant, 0), plain_event(tenant)])


FAULTS: list[Step] = [
    tenant_fails,
    tenant_hangs,
    queue_throttles,
    endpoint_throttles,
    sink_fails,
    hook_blocks_its_key,
    hooks_are_poison,
]


async def _afflict_tenant(rig: Rig, reply: Reply, *sinks: str) -> Fault:
    tenant, *neighbors = rig.rng.sample(TENANTS[:10], 4)

    def affects(message: Message) -> bool:
        return message.tenant == tenant and message.address.sink in sinks

    fault = Fault(reply, affects)
    victims = [invoice_event(tenant) for _ in range(BACKLOG)]
    bystanders = [ordered_event(tenant, 0), *map(invoice_event, neighbors)]
    await _endure(rig, fault, victims, bystanders, *sinks)
    return fault


async def _endure(
    rig: Rig, fault: Fault, victims: list[Event], bystanders: list[Event], *sinks: str
) -> None:
    """Injects the fault, and then requires delivery to resume at each of `sinks`."""
    started_at = time.monotonic()
    with rig.endpoints.inject(fault):
        await rig.provider.send_all(victims)
        await wait_until(lambda: fault.hits, "a request to meet the fault")
        await asyncio.sleep(rig.plan.fault * rig.rng.uniform(0.3, 1))
        await _check_containment(rig, bystanders)
    ended_at = time.monotonic()
    outage = ended_at - started_at

    with rig.journal.checking(Rule.RECOVERY, f"after a fault of {outage:.1f} s"):
        await wait_until_finished(victims)
        crashes = sum(
            crash.ended_at > started_at - ALLOWANCE for crash in rig.audit.crashes
        )
        limit = max(2, outage) + ALLOWANCE * (1 + crashes)
        for sink in sinks:
            resumed_at = min(event.deliveries[sink].arrivals[0] for event in victims)
            delay = resumed_at - ended_at
            text = f"{sink} resumed {delay:.1f} s after a fault of {outage:.1f} s"
            rig.journal.judge(Rule.RECOVERY, delay <= limit, text)


async def _check_containment(rig: Rig, bystanders: list[Event]) -> None:
    await rig.provider.send_all(bystanders)
    with rig.journal.checking(Rule.CONTAINMENT, "outside the scope of a fault"):
        await wait_until_finished(bystanders)
