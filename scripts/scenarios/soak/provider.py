"""A webhook provider: it signs its events, retries them and redelivers old ones."""

import asyncio
import hmac
import itertools
import random
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterable
from contextlib import nullcontext
from dataclasses import dataclass

import aiohttp

from ..harness.checks import poll, require
from ..harness.ledger import EVENT_HEADER
from ..harness.node import Node
from .audit import CLOCK_MARGIN, SHARED, Address, Audit, Delivery, Event, Fate
from .cluster import BILLING, ORDERED, OWN, QUEUES, Cluster
from .ingest import Ingest
from .journal import Journal, Rule
from .plan import Plan

TENANTS = [f"tenant-{index}" for index in range(100)]
# Zipf's law: a few tenants send most events.
TENANT_WEIGHTS = list(
    itertools.accumulate(1 / rank for rank in range(1, len(TENANTS) + 1))
)
SWAPPED_TENANTS = ["swapped-0", "swapped-1"]
# The only tenant whose sink times out, and after how many seconds.
IMPATIENT_TENANT, SHORT_TIMEOUT = "impatient", 2
KEYS_PER_TENANT = 4
BODY_SIZE_WEIGHTS = {1_000: 90, 11_000: 9.5, 60_000: 0.5}
POISON_RATE = 0.003
# Per event: an earlier one is redelivered, it is sent twice at once, or its key is old.
REDELIVERY_RATE, RACE_RATE, KEY_REUSE_RATE = 0.05, 0.02, 0.02
# Bursts share commits and wakeups, which keeps the run cheap.
BURST = 40
# A slow machine gets less traffic instead of a growing backlog.
MAX_IN_FLIGHT = 100
MAX_BACKLOG_SECONDS = 30


def plain_event(tenant: str) -> Event:
    return Event(tenant, "events", {QUEUES: Delivery(Address(tenant, QUEUES))})


def invoice_event(tenant: str) -> Event:
    event = plain_event(tenant)
    event.deliveries[BILLING] = Delivery(Address(SHARED, BILLING))
    return event


def ordered_event(tenant: str, key: int) -> Event:
    deliveries = {ORDERED: Delivery(Address(SHARED, ORDERED))}
    return Event(tenant, "orders", deliveries, ordering_key=f"{tenant}-{key}")


@dataclass(frozen=True)
class Receipt:
    status: int
    hook_id: str
    error: str


class Provider:
    def __init__(
        self,
        http: aiohttp.ClientSession,
        cluster: Cluster,
        audit: Audit,
        journal: Journal,
        plan: Plan,
        rng: random.Random,
    ) -> None:
        self.secret = cluster.signing_secrets[0]
        self.in_flight_by_secret: Counter[str] = Counter()
        # Of each managed tenant's sink, as the API has confirmed it.
        self.generations: Counter[str] = Counter()
        # Accepted events whose keys are within their TTL.
        self.recent: deque[Event] = deque()
        # Events whose keys will be reused. A late redelivery could renew such a key.
        self._expiring: deque[Event] = deque()
        self._key_locks: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._ingest = Ingest(journal, audit.crashes, plan.is_judged)
        # Excludes the hooks that faults and operations send.
        self._accepted = 0
        self._http = http
        self._cluster = cluster
        self._audit = audit
        self._journal = journal
        self._plan = plan
        self._rng = rng

    def managed_event(self, tenant: str, key: int) -> Event:
        delivery = Delivery(Address(tenant, OWN, self.generations[tenant]))
        if tenant == IMPATIENT_TENANT:
            delivery.timeout = SHORT_TIMEOUT
        return Event(tenant, "managed", {OWN: delivery}, ordering_key=f"{tenant}-{key}")

    async def run(self, rate: int, stop: asyncio.Event) -> None:
        slots = asyncio.Semaphore(MAX_IN_FLIGHT)
        started_at = due = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            while not stop.is_set():
                due = max(due + BURST / rate, time.monotonic())
                await asyncio.sleep(due - time.monotonic())
                if len(self._audit.pending) > rate * MAX_BACKLOG_SECONDS:
                    continue
                for _ in range(BURST):
                    await slots.acquire()
                    task = tasks.create_task(self._send_next())
                    task.add_done_callback(lambda _: slots.release())
        self._ingest.report(self._accepted, rate * (time.monotonic() - started_at))

    async def send(self, event: Event) -> None:
        key = event.ordering_key
        async with self._key_locks[key] if key else nullcontext():
            self._audit.record_send(event)
            await self._submit(event)

    async def send_all(self, events: Iterable[Event]) -> list[Event]:
        events = list(events)
        await asyncio.gather(*map(self.send, events))
        return events

    async def redeliver(self, events: Iterable[Event]) -> None:
        await asyncio.gather(*map(self._submit, events))

    def sample_recent(self, count: int) -> list[Event]:
        """The newest events, and as many of any age within the TTL."""
        newest = list(itertools.islice(reversed(self.recent), count))
        return newest + self._rng.sample(self.recent, len(newest))

    async def post(self, node: Node, event: Event, secret: str) -> Receipt:
        body = event.body
        signature = hmac.digest(secret.encode(), body, "sha256").hex()
        headers = {
            "content-type": "application/json",
            "x-hub-signature-256": f"sha256={signature}",
            "x-github-delivery": event.dedupe_key,
            "x-github-event": "invoice" if BILLING in event.deliveries else "push",
            EVENT_HEADER: event.id,
        }
        url = f"{node.ingest_url}/{event.tenant}/{event.source}"
        self.in_flight_by_secret[secret] += 1
        try:
            async with self._http.post(url, data=body, headers=headers) as response:
                fields = await response.json()
        finally:
            self.in_flight_by_secret[secret] -= 1
        return Receipt(response.status, fields.get("id", ""), fields.get("error", ""))

    async def _submit(self, event: Event) -> None:
        async for _ in poll(f"a node to accept {event}", interval=0.25):
            node, sent_at = self._rng.choice(self._cluster.nodes), time.monotonic()
            try:
                receipt = await self.post(node, event, self.secret)
            except (aiohttp.ClientError, TimeoutError) as error:
                failure = f"{type(error).__name__} {error}"
            else:
                if receipt.status != 503:
                    require(receipt.status == 201, f"{event} got {receipt.status}")
                    self._ingest.record_success(sent_at)
                    self._audit.record_receipt(event, receipt.hook_id)
                    return
                failure = f"503 {receipt.error}"
            self._ingest.record_failure(sent_at, f"{node.name}: {failure}")

    async def _send_next(self) -> None:
        with self._journal.checking(Rule.OPERATION, "ingest"):
            event = self._reuse_expired_key() or self._new_event()
            if not event.ordering_key and self._rng.random() < RACE_RATE:
                await asyncio.gather(self.send(event), self._submit(event))
            else:
                await self.send(event)
            self._accepted += 1
            # A redelivery would requeue a dead letter.
            if event.fate == Fate.DELIVERED:
                self._remember(event)
            if self.recent and self._rng.random() < REDELIVERY_RATE:
                await self._submit(self._rng.choice(self.recent))

    def _remember(self, event: Event) -> None:
        is_reused = event.source == "events" and self._rng.random() < KEY_REUSE_RATE
        (self._expiring if is_reused else self.recent).append(event)
        while self.recent and not self._audit.is_within_ttl(self.recent[0]):
            self.recent.popleft()

    def _new_event(self) -> Event:
        rng = self._rng
        [tenant] = rng.choices(TENANTS, cum_weights=TENANT_WEIGHTS)
        key, kind = rng.randrange(KEYS_PER_TENANT), rng.random()
        if kind < 0.7:
            event = plain_event(tenant)
        elif kind < 0.8:
            event = invoice_event(tenant)
        elif kind < 0.95:
            event = ordered_event(tenant, key)
        else:
            event = self.managed_event(rng.choice(SWAPPED_TENANTS), key)
        [event.size] = rng.choices(
            list(BODY_SIZE_WEIGHTS), list(BODY_SIZE_WEIGHTS.values())
        )
        if rng.random() < POISON_RATE:
            event.fate = Fate.POISON
        return event

    def _reuse_expired_key(self) -> Event | None:
        """A new event with an expired key is lost if the store still deduplicates it."""
        expired = time.monotonic() - self._plan.dedupe_ttl - CLOCK_MARGIN
        if not self._expiring or self._expiring[0].last_receipt_at > expired:
            return None
        old = self._expiring.popleft()
        event = plain_event(old.tenant)
        event.dedupe_key = old.dedupe_key
        self._journal.counts["expired keys reused"] += 1
        return event
