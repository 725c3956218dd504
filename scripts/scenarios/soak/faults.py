"""Faults of destinations, with the checks of containment, backpressure and recovery.

A fault lasts until hooks outside its scope have arrived, so containment is judged
without a limit on latency. Only a slow destination needs one, in long runs.
"""

import asyncio
import statistics
import time

from ..harness.checks import poll, wait_until
from ..harness.destination import Fault, Reply
from ..harness.journal import Journal, Rule
from ..harness.ledger import LOSS_TIMEOUT, NEVER, Address, Fate, Hook, Message
from .cluster import BILLING, ORDERED, OWN, QUEUES, SLOTS
from .operations import set_sink
from .provider import (
    IMPATIENT_TENANT,
    TENANTS,
    invoice_hook,
    ordered_hook,
    plain_hook,
)
from .rig import Rig, Step

BACKLOG = 30
# Seconds added to the promised recovery time for a busy machine, and again for each
# crash, whose deliveries wait for a lease to expire.
ALLOWANCE = 30
# The probes that an open breaker admits on each node.
PROBES = 2


async def tenant_fails(rig: Rig) -> None:
    await _afflict_tenant(rig, Reply.FAIL, QUEUES, BILLING)


async def tenant_hangs(rig: Rig) -> None:
    await _afflict_tenant(rig, Reply.STORE, QUEUES, BILLING, delay=NEVER)


async def tenant_is_slow(rig: Rig) -> None:
    started_at = time.monotonic()
    slow = rig.plan.slow_response
    tenant, fault = await _afflict_tenant(rig, Reply.STORE, QUEUES, BILLING, delay=slow)
    # A restarted node reserves no slot until it sees a second tenant, and a crash
    # delays any hook.
    if _crashes_since(rig, started_at):
        return
    judge_slots(rig.journal, fault.peak_held, len(rig.cluster.nodes))
    others = [
        hook
        for hook in rig.ledger.hooks.values()
        if started_at <= hook.accepted_at <= fault.ended_at and hook.tenant != tenant
    ]
    judge_delays(rig.journal, others, slow, rig.plan.is_judged)


def judge_slots(journal: Journal, held: int, nodes: int) -> None:
    """Each node must keep a slot for the other tenants. The mock sees only their sum."""
    text = f"the slow tenant held {held} of {nodes * SLOTS} slots"
    journal.judge(Rule.CONTAINMENT, held <= nodes * (SLOTS - 1), text)


def judge_delays(
    journal: Journal, others: list[Hook], slow_response: float, is_judged: bool
) -> None:
    """The median shows hooks that queue behind slow requests, but not a brief stall."""
    for sink in (QUEUES, BILLING):
        delay = statistics.median(
            min(hook.deliveries[sink].arrivals, default=NEVER) - hook.accepted_at
            for hook in others
            if sink in hook.deliveries and hook.fate == Fate.DELIVERED
        )
        text = f"other tenants waited a median of {delay:.2f} s at {sink}"
        journal.judge(Rule.CONTAINMENT, delay < slow_response or not is_judged, text)


async def attempts_time_out(rig: Rig) -> None:
    """The destination stores each hook without responding, so it must be sent again."""
    tenant, provider = IMPATIENT_TENANT, rig.provider
    await set_sink(rig, Address(tenant, OWN, provider.generations[tenant] + 1))
    victims = [provider.managed_hook(tenant, key) for key in range(3)]
    arrivals = {hook.event_id: hook.deliveries[OWN].arrivals for hook in victims}
    fault = Fault(Reply.STORE_SILENTLY, lambda m: arrivals.get(m.event_id) == [])
    with rig.destination.inject(fault):
        await provider.send_all(victims)
        await require_retries(rig.journal, victims)


async def require_retries(
    journal: Journal, victims: list[Hook], timeout: float = LOSS_TIMEOUT
) -> None:
    with journal.checking(Rule.RECOVERY, "without a response"):
        async for _ in poll("the attempts to time out and be repeated", timeout):
            if all(len(hook.deliveries[OWN].arrivals) > 1 for hook in victims):
                return


async def queue_throttles(rig: Rig) -> None:
    await _afflict_tenant(rig, Reply.THROTTLE, QUEUES)


async def endpoint_throttles(rig: Rig) -> None:
    started_at, earlier_resets = time.monotonic(), rig.cluster.resets
    _, fault = await _afflict_tenant(rig, Reply.THROTTLE, BILLING)
    nodes = len(rig.cluster.nodes)
    bursts = nodes + rig.cluster.resets - earlier_resets
    periods = (time.monotonic() - started_at) / fault.retry_after + 1
    limit = bursts * SLOTS + nodes * PROBES * periods
    text = f"{fault.hits.total()} requests during a throttle that allows {limit:.0f}"
    rig.journal.judge(Rule.BACKPRESSURE, fault.hits.total() <= limit, text)


async def sink_fails(rig: Rig) -> None:
    sink = rig.rng.choice([BILLING, ORDERED])
    tenants = rig.rng.sample(TENANTS, BACKLOG)
    hooks = {
        BILLING: [invoice_hook(tenant) for tenant in tenants],
        ORDERED: [ordered_hook(tenant, 0) for tenant in tenants],
    }
    victims = hooks.pop(sink)
    [bystanders] = hooks.values()
    fault = Fault(Reply.FAIL, lambda message: message.address.sink == sink)
    await _endure(rig, fault, victims, bystanders[:3], sink)


async def hook_blocks_its_key(rig: Rig) -> None:
    tenant = rig.rng.choice(TENANTS)
    victims = [ordered_hook(tenant, 0) for _ in range(5)]
    fault = Fault(Reply.FAIL, lambda message: message.event_id == victims[0].event_id)
    await _endure(rig, fault, victims, [ordered_hook(tenant, 1)])


async def hooks_are_poison(rig: Rig) -> None:
    tenant = rig.rng.choice(TENANTS)
    poison = [ordered_hook(tenant, 0), *(invoice_hook(tenant) for _ in range(6))]
    for hook in poison:
        hook.fate = Fate.POISON
    await rig.provider.send_all(poison)
    await _check_containment(rig, [ordered_hook(tenant, 0), plain_hook(tenant)])


FAULTS: list[Step] = [
    tenant_fails,
    tenant_hangs,
    tenant_is_slow,
    queue_throttles,
    endpoint_throttles,
    sink_fails,
    hook_blocks_its_key,
    hooks_are_poison,
]


async def _afflict_tenant(
    rig: Rig, reply: Reply, *sinks: str, delay: float = 0
) -> tuple[str, Fault]:
    tenant, *neighbors = rig.rng.sample(TENANTS[:10], 4)

    def affects(message: Message) -> bool:
        return message.tenant == tenant and message.address.sink in sinks

    fault = Fault(reply, affects, delay)
    victims = [invoice_hook(tenant) for _ in range(BACKLOG)]
    bystanders = [ordered_hook(tenant, 0), *map(invoice_hook, neighbors)]
    await _endure(rig, fault, victims, bystanders, *sinks)
    return tenant, fault


async def _endure(
    rig: Rig, fault: Fault, victims: list[Hook], bystanders: list[Hook], *sinks: str
) -> None:
    """Injects the fault, and then requires delivery to resume at each of `sinks`."""
    started_at = time.monotonic()
    with rig.destination.inject(fault):
        await rig.provider.send_all(victims)
        await wait_until(lambda: fault.hits, "a request to meet the fault")
        duration = rig.plan.fault * rig.rng.uniform(0.3, 1)
        # Nodes must see slow responses before the fault ends.
        await asyncio.sleep(duration + (0 if fault.delay == NEVER else fault.delay))
        await _check_containment(rig, bystanders)
    outage = fault.ended_at - started_at

    with rig.journal.checking(Rule.RECOVERY, f"after a fault of {outage:.1f} s"):
        await rig.ledger.wait_for(victims)
        limit = max(2, outage) + ALLOWANCE * (1 + _crashes_since(rig, started_at))
        for sink in sinks:
            resumed_at = min(hook.deliveries[sink].arrivals[0] for hook in victims)
            delay = max(resumed_at - fault.ended_at, 0)
            text = f"{sink} resumed {delay:.1f} s after a fault of {outage:.1f} s"
            rig.journal.judge(Rule.RECOVERY, delay <= limit, text)


def _crashes_since(rig: Rig, start: float) -> int:
    """Includes the earlier ones whose leases may not have expired by `start`."""
    return sum(crash.ended_at > start - ALLOWANCE for crash in rig.ledger.crashes)


async def _check_containment(rig: Rig, bystanders: list[Hook]) -> None:
    await rig.provider.send_all(bystanders)
    with rig.journal.checking(Rule.CONTAINMENT, "outside the scope of a fault"):
        await rig.ledger.wait_for(bystanders)
