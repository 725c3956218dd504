"""Judges each receipt, arrival and dead letter as it is observed. It performs no I/O."""

import random
import time
import uuid
from array import array
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Self

from ..harness.checks import STALL_TIMEOUT
from ..harness.ledger import NEVER
from .journal import Journal, Rule

# Times are seconds.
# Longer than any injected fault together with the backoff that it causes.
LOSS_TIMEOUT = 2 * STALL_TIMEOUT
# A crash may repeat the deliveries that arrived this shortly before it.
SETTLE_TIME = 15
# The requests of a killed node may still be in the mock's socket buffers.
READ_TIME = 5
# Between the store's clock and the audit's.
CLOCK_MARGIN = 3

SHARED = "shared"
PAYLOAD_MARKER = "confidential"
PADDING = random.Random(0).randbytes(1 << 16).hex()


def random_id() -> str:
    return str(uuid.uuid4())


@dataclass(frozen=True, slots=True)
class Address:
    """The name of a mock queue or endpoint. Each swap increments `generation`."""

    owner: str
    sink: str
    generation: int = 0

    def __str__(self) -> str:
        return f"{self.owner}_{self.sink}_{self.generation}"

    @classmethod
    def parse(cls, name: str) -> Self:
        owner, sink, generation = name.removesuffix(".fifo").split("_")
        return cls(owner, sink, int(generation))

    def is_or_succeeds(self, other: Self) -> bool:
        is_same_sink = (self.owner, self.sink) == (other.owner, other.sink)
        return is_same_sink and self.generation >= other.generation


class Fate(Enum):
    DELIVERED = auto()
    # Its destinations reject it permanently.
    POISON = auto()
    # Its tenant is deleted while it is pending.
    ORPHANED = auto()


@dataclass(slots=True)
class Delivery:
    address: Address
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
class Event:
    tenant: str
    source: str
    deliveries: dict[str, Delivery]
    size: int = 1_000
    ordering_key: str = ""
    fate: Fate = Fate.DELIVERED
    id: str = field(default_factory=random_id)
    dedupe_key: str = field(default_factory=random_id)
    hook_id: str | None = None
    sent_at: float = NEVER
    accepted_at: float = NEVER
    last_receipt_at: float = NEVER

    def __str__(self) -> str:
        return f"hook {self.hook_id} ({self.tenant}/{self.source}/{self.dedupe_key})"

    @property
    def body(self) -> bytes:
        start = int(self.id[:4], 16)
        return (
            f'{{"{PAYLOAD_MARKER}":"{self.id}","customer":"{self.ordering_key}",'
            f'"text":"é{PADDING[start : start + self.size]}"}}'
        ).encode()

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
    hook_id: str
    tenant: str
    body: bytes
    requested_at: float = field(default_factory=time.monotonic)


@dataclass
class Crash:
    started_at: float
    ended_at: float = NEVER

    def may_repeat(self, delivery: Delivery) -> bool:
        return (
            delivery.requested_at <= self.ended_at + READ_TIME
            and delivery.arrivals[-1] >= self.started_at - SETTLE_TIME
        )


class Audit:
    def __init__(
        self, journal: Journal, ttl: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.events: dict[str, Event] = {}
        self.pending: list[Event] = []
        self.crashes: list[Crash] = []
        self.acceptance_times = array("d")
        self._accepted: deque[Event] = deque()
        self._last_of_key: dict[tuple[str, str], Delivery] = {}
        self._expected_dead: dict[str, Event] = {}
        self._journal = journal
        self._ttl = ttl
        self._now = clock

    def record_send(self, event: Event) -> None:
        """The previous event of the ordering key must have been accepted."""
        event.sent_at = self._now()
        self.events[event.id] = event
        if event.fate != Fate.DELIVERED:
            self._expected_dead[event.dedupe_key] = event
        elif event.ordering_key:
            for sink, delivery in event.deliveries.items():
                delivery.follows = self._last_of_key.get((sink, event.ordering_key))
                self._last_of_key[sink, event.ordering_key] = delivery

    def record_receipt(self, event: Event, hook_id: str) -> None:
        event.last_receipt_at = self._now()
        is_original = self._identify(event, hook_id)
        if event.accepted_at == NEVER:
            event.accepted_at = self._now()
            self.pending.append(event)
            self._accepted.append(event)
            self.acceptance_times.append(event.accepted_at)
            self._journal.counts["hooks accepted"] += 1
        elif is_original:
            self._journal.counts["redeliveries deduplicated"] += 1

    def record_arrival(self, message: Message, loses_response: bool = False) -> None:
        event, address = self.events.get(message.event_id), message.address
        if (
            event is None
            or event.tenant != message.tenant
            or event.body != message.body
        ):
            text = f"hook {message.hook_id} at {address} matches no recent event"
            self._journal.violation(Rule.INTEGRITY, text)
            return
        delivery = event.deliveries.get(address.sink)
        if delivery is None or not address.is_or_succeeds(delivery.address):
            self._journal.violation(Rule.DESTINATION, f"{event} arrived at {address}")
            return
        if not self._identify(event, message.hook_id):
            return
        delivery.requested_at = min(delivery.requested_at, message.requested_at)
        if delivery.arrivals:
            self._judge_repetition(event, delivery)
        else:
            self._journal.counts["deliveries"] += 1
        if delivery.follows and not delivery.follows.arrivals:
            text = f"{event} overtook a hook of {event.ordering_key} at {address}"
            self._journal.violation(Rule.ORDER, text)
        delivery.follows = None
        delivery.arrivals.append(self._now())
        delivery.lost_responses += loses_response

    def record_dead_letter(self, dedupe_key: str, sink: str, reason: str) -> None:
        event = self._expected_dead.get(dedupe_key)
        delivery = event.deliveries.get(sink) if event else None
        if delivery is None:
            text = f"key {dedupe_key} was dead-lettered at {sink}: {reason}"
            self._journal.violation(Rule.CONSERVATION, text)
        elif not delivery.is_dead:
            delivery.is_dead = True
            self._journal.counts["dead letters"] += 1

    def sweep(self) -> None:
        """Reports lost hooks, and forgets old events to bound the audit's memory."""
        overdue = self._now() - LOSS_TIMEOUT
        unfinished = [event for event in self.pending if event.pending_sinks]
        self.pending = [event for event in unfinished if event.accepted_at >= overdue]
        for event in unfinished:
            if event.accepted_at < overdue:
                text = f"{event} missed {event.pending_sinks} for {LOSS_TIMEOUT} s"
                self._journal.violation(Rule.CONSERVATION, text)
        while (
            self._accepted and self._accepted[0].accepted_at < overdue - 2 * self._ttl
        ):
            event = self.events.pop(self._accepted.popleft().id)
            self._expected_dead.pop(event.dedupe_key, None)

    def is_within_ttl(self, event: Event) -> bool:
        return self._now() < event.sent_at + self._ttl - CLOCK_MARGIN

    def _identify(self, event: Event, hook_id: str) -> bool:
        """Whether this is the event's first hook. A retry after the TTL adds another."""
        event.hook_id = event.hook_id or hook_id
        # The key of a discarded dead letter is deleted with its hook.
        has_key = event.fate == Fate.DELIVERED and self.is_within_ttl(event)
        if event.hook_id != hook_id and has_key:
            age = self._now() - event.sent_at
            text = f"{event} was stored again after {age:.1f} s, as {hook_id}"
            self._journal.violation(Rule.DEDUPLICATION, text)
        return event.hook_id == hook_id

    def _judge_repetition(self, event: Event, delivery: Delivery) -> None:
        """Each lost response, nearby crash and timeout explains one repetition."""
        crashes = sum(crash.may_repeat(delivery) for crash in self.crashes)
        # A busy node can time out on a prompt response, so only elapsed time is certain.
        timeouts = (self._now() - event.sent_at) // delivery.timeout
        if len(delivery.arrivals) <= delivery.lost_responses:
            self._journal.counts["repeated after a lost response"] += 1
        elif len(delivery.arrivals) <= delivery.lost_responses + crashes:
            self._journal.counts["repeated after a crash"] += 1
        elif len(delivery.arrivals) <= delivery.lost_responses + crashes + timeouts:
            self._journal.counts["repeated after a timeout"] += 1
        else:
            gap = self._now() - delivery.arrivals[-1]
            text = f"{event} arrived again at {delivery.address} after {gap:.1f} s"
            self._journal.violation(Rule.ONCE, text)
