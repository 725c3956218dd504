"""The loss checker. It judges each receipt, arrival and dead letter as it is observed."""

import asyncio
import base64
import json
import math
import time
import uuid
from array import array
from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Self

from .checks import STALL_TIMEOUT, require
from .journal import Journal, Rule

EVENT_HEADER = "x-event-id"
# The owner of a destination that all tenants use.
SHARED = "shared"
# The name of the source and the sink, where there is only one of each.
MAIN = "main"

# Times are seconds.
NEVER = math.inf
# Longer than any injected fault together with the backoff that it causes.
LOSS_TIMEOUT = 2 * STALL_TIMEOUT
# A crash may repeat the deliveries that arrived this shortly before it.
SETTLE_TIME = 15
# The requests of a killed node may still be in the mock's socket buffers.
READ_TIME = 5
# Between the store's clock and the ledger's.
CLOCK_MARGIN = 3


def random_id() -> str:
    """Random like a provider's: sequential IDs would flatter the dedupe index."""
    return str(uuid.uuid4())


@dataclass(frozen=True, slots=True)
class Address:
    """The name of a queue or endpoint. Each swap increments `generation`."""

    owner: str = SHARED
    sink: str = MAIN
    generation: int = 0

    def __str__(self) -> str:
        return f"{self.owner}_{self.sink}_{self.generation}"

    @classmethod
    def parse(cls, name: str) -> Self:
        owner, sink, generation = name.removesuffix(".fifo").split("_")
        return cls(owner, sink, int(generation))


class Fate(Enum):
    DELIVERED = auto()
    # The mock rejects it permanently.
    POISON = auto()
    # Its tenant is deleted while it is pending.
    ORPHANED = auto()


@dataclass(slots=True)
class Delivery:
    # The oldest generation of its sink that may receive it.
    generation: int = 0
    # The previous delivery of its ordering key, until this one arrives.
    follows: "Delivery | None" = None
    # Of the earliest request that arrived. An endpoint may have held it for long.
    requested_at: float = NEVER
    arrivals: list[float] = field(default_factory=list)
    lost_responses: int = 0
    # Of its sink, if an attempt can reach it.
    timeout: float = NEVER
    is_dead: bool = False


@dataclass(slots=True)
class Hook:
    tenant: str
    source: str = MAIN
    # By the sink of the address where each must arrive.
    deliveries: dict[str, Delivery] = field(default_factory=lambda: {MAIN: Delivery()})
    # Hooks that share a key are sent one at a time and must arrive in that order.
    key: str | None = None
    body: bytes = b'{"type":"order.created"}'
    fate: Fate = Fate.DELIVERED
    event_id: str = field(default_factory=random_id)
    # For a sender that reuses keys. The others deduplicate by `event_id`.
    dedupe_key: str = ""
    stored_id: str | None = None
    sent_at: float = NEVER
    accepted_at: float = NEVER
    last_receipt_at: float = NEVER
    # Of the first arrival at any sink.
    arrived_at: float = NEVER

    def __str__(self) -> str:
        key = self.dedupe_key or self.event_id
        return f"hook {self.stored_id} ({self.tenant}/{self.source}/{key})"

    @property
    def has_arrived(self) -> bool:
        return self.arrived_at != NEVER

    @property
    def ingest_latency(self) -> float:
        return self.accepted_at - self.sent_at

    @property
    def delivery_delay(self) -> float:
        return self.arrived_at - self.sent_at

    @property
    def last_seen_at(self) -> float:
        arrivals = (at for each in self.deliveries.values() for at in each.arrivals)
        return max([self.last_receipt_at, *arrivals])

    @property
    def pending_sinks(self) -> list[str]:
        return [
            sink
            for sink, delivery in self.deliveries.items()
            if not delivery.arrivals and not delivery.is_dead
        ]


@dataclass(frozen=True, slots=True)
class Message:
    address: Address
    event_id: str
    stored_id: str
    tenant: str
    body: bytes
    requested_at: float = field(default_factory=time.monotonic)

    @classmethod
    def decode(cls, address: Address, text: str | bytes) -> Self:
        """Reads the body of a queue message."""
        fields = json.loads(text)
        event_id = fields["headers"][EVENT_HEADER]
        body = base64.b64decode(fields["body_base64"])
        return cls(address, event_id, fields["id"], fields["tenant_id"], body)


@dataclass
class Crash:
    started_at: float
    ended_at: float = NEVER

    def may_repeat(self, delivery: Delivery) -> bool:
        return (
            delivery.requested_at <= self.ended_at + READ_TIME
            and delivery.arrivals[-1] >= self.started_at - SETTLE_TIME
        )


class Ledger:
    def __init__(
        self,
        journal: Journal,
        dedupe_ttl: float = NEVER,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.journal = journal
        self.hooks: dict[str, Hook] = {}
        # Accepted hooks that were unfinished at the last sweep.
        self.pending: list[Hook] = []
        self.crashes: list[Crash] = []
        self.acceptance_times = array("d")
        # These two count only the first arrival of each delivery.
        self.arrival_times = array("d")
        self.received: Counter[Address] = Counter()
        self.duplicates = 0
        self._accepted: deque[Hook] = deque()
        self._last_of_key: dict[tuple[str, str], Delivery] = {}
        self._expected_dead: dict[str, Hook] = {}
        self._ttl = dedupe_ttl
        self._now = clock

    def record_send(self, hook: Hook) -> None:
        """The previous hook of the ordering key must have been accepted."""
        hook.sent_at = self._now()
        self.hooks[hook.event_id] = hook
        if hook.fate != Fate.DELIVERED:
            self._expected_dead[hook.dedupe_key] = hook
        elif hook.key:
            for sink, delivery in hook.deliveries.items():
                delivery.follows = self._last_of_key.get((sink, hook.key))
                self._last_of_key[sink, hook.key] = delivery

    def record_receipt(self, hook: Hook, stored_id: str) -> None:
        hook.last_receipt_at = self._now()
        is_original = self._identify(hook, stored_id)
        if hook.accepted_at == NEVER:
            hook.accepted_at = self._now()
            self.pending.append(hook)
            self._accepted.append(hook)
            self.acceptance_times.append(hook.accepted_at)
            self.journal.counts["hooks accepted"] += 1
        elif is_original:
            self.journal.counts["redeliveries deduplicated"] += 1

    def record_arrival(self, message: Message, loses_response: bool = False) -> None:
        hook, address = self.hooks.get(message.event_id), message.address
        if hook is None or hook.tenant != message.tenant or hook.body != message.body:
            text = f"hook {message.stored_id} at {address} matches no recent hook"
            self.journal.violation(Rule.INTEGRITY, text)
            return
        delivery = hook.deliveries.get(address.sink)
        if (
            delivery is None
            or address.owner not in (SHARED, hook.tenant)
            or address.generation < delivery.generation
        ):
            self.journal.violation(Rule.DESTINATION, f"{hook} arrived at {address}")
            return
        if not self._identify(hook, message.stored_id):
            return
        now = self._now()
        delivery.requested_at = min(delivery.requested_at, message.requested_at)
        if delivery.arrivals:
            self._judge_duplicate(hook, delivery, address)
        else:
            hook.arrived_at = min(hook.arrived_at, now)
            self.arrival_times.append(now)
            self.received[address] += 1
            self.journal.counts["deliveries"] += 1
        if delivery.follows and not delivery.follows.arrivals:
            text = f"{hook} overtook a hook of {hook.key} at {address}"
            self.journal.violation(Rule.ORDER, text)
        delivery.follows = None
        delivery.arrivals.append(now)
        delivery.lost_responses += loses_response

    def record_dead_letter(self, dedupe_key: str, sink: str, reason: str) -> None:
        hook = self._expected_dead.get(dedupe_key)
        delivery = hook.deliveries.get(sink) if hook else None
        if delivery is None:
            text = f"key {dedupe_key} was dead-lettered at {sink}: {reason}"
            self.journal.violation(Rule.CONSERVATION, text)
        elif not delivery.is_dead:
            delivery.is_dead = True
            self.journal.counts["dead letters"] += 1

    def sweep(self) -> None:
        """For a long run: reports lost hooks, and forgets old ones to bound memory."""
        overdue = self._now() - LOSS_TIMEOUT
        unfinished = [hook for hook in self.pending if hook.pending_sinks]
        self.pending = [hook for hook in unfinished if hook.accepted_at >= overdue]
        for hook in unfinished:
            if hook.accepted_at < overdue:
                text = f"{hook} missed {hook.pending_sinks} for {LOSS_TIMEOUT} s"
                self.journal.violation(Rule.CONSERVATION, text)
        horizon = overdue - 2 * self._ttl
        while self._accepted and self._accepted[0].accepted_at < horizon:
            hook = self.hooks.pop(self._accepted.popleft().event_id)
            self._expected_dead.pop(hook.dedupe_key, None)

    def is_within_ttl(self, hook: Hook) -> bool:
        return self._now() < hook.sent_at + self._ttl - CLOCK_MARGIN

    async def wait_for_more(self, count: int) -> None:
        """Waits for `count` more first arrivals of any hooks."""
        started_at, times = self._now(), self.arrival_times
        goal = len(times) + count
        while len(times) < goal:
            progressed_at = max([started_at, *times[-1:]])
            require(
                self._now() < progressed_at + STALL_TIMEOUT,
                f"delivery stalled with {goal - len(times)} of {count} hooks missing",
            )
            await asyncio.sleep(0.05)

    async def wait_for(self, hooks: Iterable[Hook]) -> None:
        """Waits until each hook has arrived or is an expected dead letter."""
        progressed_at = self._now()
        for hook in list(hooks):
            while hook.pending_sinks:
                require(
                    self._now() < progressed_at + STALL_TIMEOUT,
                    f"{hook} did not arrive at {hook.pending_sinks}",
                )
                await asyncio.sleep(0.05)
            progressed_at = self._now()

    async def verify(self, hooks: Iterable[Hook] | None = None) -> None:
        """Requires that `hooks`, by default all, arrive and that no rule was violated."""
        try:
            await self.wait_for(self.hooks.values() if hooks is None else hooks)
        finally:
            # A violation explains a missing hook better than the timeout does.
            self.journal.require_no_violations()

    def _identify(self, hook: Hook, stored_id: str) -> bool:
        """Whether this is the hook's first copy. A retry after the TTL adds another."""
        hook.stored_id = hook.stored_id or stored_id
        # The key of a discarded dead letter is deleted with its hook.
        has_key = hook.fate == Fate.DELIVERED and self.is_within_ttl(hook)
        if hook.stored_id != stored_id and has_key:
            age = self._now() - hook.sent_at
            text = f"{hook} was stored again after {age:.1f} s, as {stored_id}"
            self.journal.violation(Rule.DEDUPLICATION, text)
        return hook.stored_id == stored_id

    def _judge_duplicate(self, hook: Hook, delivery: Delivery, at: Address) -> None:
        """Each lost response, nearby crash and timeout explains one duplicate."""
        self.duplicates += 1
        crashes = sum(crash.may_repeat(delivery) for crash in self.crashes)
        # A busy node can time out on a prompt response, so only elapsed time is certain.
        timeouts = (self._now() - hook.sent_at) // delivery.timeout
        if len(delivery.arrivals) <= delivery.lost_responses:
            self.journal.counts["repeated after a lost response"] += 1
        elif len(delivery.arrivals) <= delivery.lost_responses + crashes:
            self.journal.counts["repeated after a crash"] += 1
        elif len(delivery.arrivals) <= delivery.lost_responses + crashes + timeouts:
            self.journal.counts["repeated after a timeout"] += 1
        else:
            gap = self._now() - delivery.arrivals[-1]
            text = f"{hook} arrived again at {at} after {gap:.1f} s"
            self.journal.violation(Rule.ONCE, text)
