"""A webhook provider: it signs its hooks, retries them and redelivers old ones."""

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
from ..harness.journal import Journal, Rule
from ..harness.ledger import (
    CLOCK_MARGIN,
    EVENT_HEADER,
    Delivery,
    Fate,
    Hook,
    Ledger,
    random_id,
)
from ..harness.node import Node
from .cluster import BILLING, ORDERED, OWN, QUEUES, Cluster
from .ingest import Ingest
from .plan import Plan

TENANTS = [f"tenant-{index}" for index in range(100)]
# Zipf's law: a few tenants send most hooks.
TENANT_WEIGHTS = list(
    itertools.accumulate(1 / rank for rank in range(1, len(TENANTS) + 1))
)
SWAPPED_TENANTS = ["swapped-0", "swapped-1"]
# The only tenant whose sink times out, and after how many seconds.
IMPATIENT_TENANT, SHORT_TIMEOUT = "impatient", 2
KEYS_PER_TENANT = 4
BODY_SIZE_WEIGHTS = {1_000: 90, 11_000: 9.5, 60_000: 0.5}
PAYLOAD_MARKER = "confidential"
PADDING = random.Random(0).randbytes(1 << 16).hex()
POISON_RATE = 0.003
# Per hook: an earlier one is redelivered, it is sent twice at once, or its key is old.
REDELIVERY_RATE, RACE_RATE, KEY_REUSE_RATE = 0.05, 0.02, 0.02
# Bursts share commits and wakeups, which keeps the run cheap.
BURST = 40
# A slow machine gets less traffic instead of a growing backlog.
MAX_IN_FLIGHT = 100
MAX_BACKLOG_SECONDS = 30


def new_hook(
    tenant: str, source: str, *sinks: str, key: int | None = None, size: int = 1_000
) -> Hook:
    hook = Hook(tenant, source, {sink: Delivery() for sink in sinks})
    hook.key = None if key is None else f"{tenant}-{key}"
    hook.dedupe_key = random_id()
    start = int(hook.event_id[:4], 16)
    hook.body = (
        f'{{"{PAYLOAD_MARKER}":"{hook.event_id}","customer":"{hook.key or ""}",'
        f'"text":"é{PADDING[start : start + size]}"}}'
    ).encode()
    return hook


def plain_hook(tenant: str, size: int = 1_000) -> Hook:
    return new_hook(tenant, "events", QUEUES, size=size)


def invoice_hook(tenant: str, size: int = 1_000) -> Hook:
    return new_hook(tenant, "events", QUEUES, BILLING, size=size)


def ordered_hook(tenant: str, key: int, size: int = 1_000) -> Hook:
    return new_hook(tenant, "orders", ORDERED, key=key, size=size)


@dataclass(frozen=True)
class Receipt:
    status: int
    stored_id: str
    error: str


class Provider:
    def __init__(
        self,
        http: aiohttp.ClientSession,
        cluster: Cluster,
        ledger: Ledger,
        journal: Journal,
        plan: Plan,
        rng: random.Random,
    ) -> None:
        self.secret = cluster.signing_secrets[0]
        self.in_flight_by_secret: Counter[str] = Counter()
        # Of each managed tenant's sink, as the API has confirmed it.
        self.generations: Counter[str] = Counter()
        # Accepted hooks whose keys are within their TTL.
        self.recent: deque[Hook] = deque()
        # Events whose keys will be reused. A late redelivery could renew such a key.
        self._expiring: deque[Hook] = deque()
        self._key_locks: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._ingest = Ingest(journal, ledger.crashes, plan.is_judged)
        # Excludes the hooks that faults and operations send.
        self._accepted = 0
        self._http = http
        self._cluster = cluster
        self._ledger = ledger
        self._journal = journal
        self._plan = plan
        self._rng = rng

    def managed_hook(self, tenant: str, key: int, size: int = 1_000) -> Hook:
        hook = new_hook(tenant, "managed", OWN, key=key, size=size)
        hook.deliveries[OWN].generation = self.generations[tenant]
        if tenant == IMPATIENT_TENANT:
            hook.deliveries[OWN].timeout = SHORT_TIMEOUT
        return hook

    async def run(self, rate: int, stop: asyncio.Event) -> None:
        slots = asyncio.Semaphore(MAX_IN_FLIGHT)
        started_at = due = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            while not stop.is_set():
                due = max(due + BURST / rate, time.monotonic())
                await asyncio.sleep(due - time.monotonic())
                if len(self._ledger.pending) > rate * MAX_BACKLOG_SECONDS:
                    continue
                for _ in range(BURST):
                    await slots.acquire()
                    task = tasks.create_task(self._send_next())
                    task.add_done_callback(lambda _: slots.release())
        self._ingest.report(self._accepted, rate * (time.monotonic() - started_at))

    async def send(self, hook: Hook) -> None:
        key = hook.key
        async with self._key_locks[key] if key else nullcontext():
            self._ledger.record_send(hook)
            await self._submit(hook)

    async def send_all(self, hooks: Iterable[Hook]) -> list[Hook]:
        hooks = list(hooks)
        await asyncio.gather(*map(self.send, hooks))
        return hooks

    async def redeliver(self, hooks: Iterable[Hook]) -> None:
        await asyncio.gather(*map(self._submit, hooks))

    def sample_recent(self, count: int) -> list[Hook]:
        """The newest hooks, and as many of any age within the TTL."""
        newest = list(itertools.islice(reversed(self.recent), count))
        return newest + self._rng.sample(self.recent, len(newest))

    async def post(self, node: Node, hook: Hook, secret: str) -> Receipt:
        body = hook.body
        signature = hmac.digest(secret.encode(), body, "sha256").hex()
        headers = {
            "content-type": "application/json",
            "x-hub-signature-256": f"sha256={signature}",
            "x-github-delivery": hook.dedupe_key,
            "x-github-event": "invoice" if BILLING in hook.deliveries else "push",
            EVENT_HEADER: hook.event_id,
        }
        url = f"{node.ingest_url}/{hook.tenant}/{hook.source}"
        self.in_flight_by_secret[secret] += 1
        try:
            async with self._http.post(url, data=body, headers=headers) as response:
                fields = await response.json()
        finally:
            self.in_flight_by_secret[secret] -= 1
        return Receipt(response.status, fields.get("id", ""), fields.get("error", ""))

    async def _submit(self, hook: Hook) -> None:
        async for _ in poll(f"a node to accept {hook}", interval=0.25):
            node, sent_at = self._rng.choice(self._cluster.nodes), time.monotonic()
            try:
                receipt = await self.post(node, hook, self.secret)
            except (aiohttp.ClientError, TimeoutError) as error:
                failure = f"{type(error).__name__} {error}"
            else:
                if receipt.status != 503:
                    require(receipt.status == 201, f"{hook} got {receipt.status}")
                    self._ingest.record_success(sent_at)
                    self._ledger.record_receipt(hook, receipt.stored_id)
                    return
                failure = f"503 {receipt.error}"
            self._ingest.record_failure(sent_at, f"{node.name}: {failure}")

    async def _send_next(self) -> None:
        with self._journal.checking(Rule.OPERATION, "ingest"):
            hook = self._reuse_expired_key() or self._new_hook()
            if not hook.key and self._rng.random() < RACE_RATE:
                await asyncio.gather(self.send(hook), self._submit(hook))
            else:
                await self.send(hook)
            self._accepted += 1
            # A redelivery would requeue a dead letter.
            if hook.fate == Fate.DELIVERED:
                self._remember(hook)
            if self.recent and self._rng.random() < REDELIVERY_RATE:
                await self._submit(self._rng.choice(self.recent))

    def _remember(self, hook: Hook) -> None:
        is_reused = hook.source == "events" and self._rng.random() < KEY_REUSE_RATE
        (self._expiring if is_reused else self.recent).append(hook)
        while self.recent and not self._ledger.is_within_ttl(self.recent[0]):
            self.recent.popleft()

    def _new_hook(self) -> Hook:
        rng = self._rng
        [tenant] = rng.choices(TENANTS, cum_weights=TENANT_WEIGHTS)
        key, kind = rng.randrange(KEYS_PER_TENANT), rng.random()
        [size] = rng.choices(list(BODY_SIZE_WEIGHTS), list(BODY_SIZE_WEIGHTS.values()))
        if kind < 0.7:
            hook = plain_hook(tenant, size)
        elif kind < 0.8:
            hook = invoice_hook(tenant, size)
        elif kind < 0.95:
            hook = ordered_hook(tenant, key, size)
        else:
            hook = self.managed_hook(rng.choice(SWAPPED_TENANTS), key, size)
        if rng.random() < POISON_RATE:
            hook.fate = Fate.POISON
        return hook

    def _reuse_expired_key(self) -> Hook | None:
        """A new hook with an expired key is lost if the store still deduplicates it."""
        expired = time.monotonic() - self._plan.dedupe_ttl - CLOCK_MARGIN
        if not self._expiring or self._expiring[0].last_receipt_at > expired:
            return None
        old = self._expiring.popleft()
        hook = plain_hook(old.tenant)
        hook.dedupe_key = old.dedupe_key
        self._journal.counts["expired keys reused"] += 1
        return hook
