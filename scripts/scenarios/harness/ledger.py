"""The record of hooks sent and received, and the checks for loss and disorder."""

import asyncio
import base64
import json
import math
import time
import uuid
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Protocol

from .checks import STALL_TIMEOUT, require

EVENT_HEADER = "x-event-id"
NEVER = math.inf


@dataclass(slots=True)
class Hook:
    tenant: str
    source: str = "main"
    # Hooks that share a key are sent one at a time and must arrive in that order.
    key: str | None = None
    body: bytes = b'{"type":"order.created"}'
    # Random like a provider's: sequential IDs would flatter the dedupe index.
    event_id: str = field(default_factory=lambda: str(uuid.uuid4()))
    stored_id: uuid.UUID | None = None
    sent_at: float = NEVER
    accepted_at: float = NEVER
    arrived_at: float = NEVER

    @property
    def has_arrived(self) -> bool:
        return self.arrived_at != NEVER

    @property
    def ingest_latency(self) -> float:
        return self.accepted_at - self.sent_at

    @property
    def delivery_delay(self) -> float:
        return self.arrived_at - self.sent_at


class Recorder(Protocol):
    def record_arrival(self, event_id: str, tenant: str, body: bytes) -> None: ...


def record_message(recorder: Recorder, text: str | bytes) -> str:
    """Records the arrival of a queue message, and returns its ID."""
    message = json.loads(text)
    recorder.record_arrival(
        message["headers"][EVENT_HEADER],
        message["tenant_id"],
        base64.b64decode(message["body_base64"]),
    )
    return str(message["id"])


class Ledger:
    def __init__(self, checks_order: bool = True) -> None:
        self._checks_order = checks_order
        self.hooks: dict[str, Hook] = {}
        self.first_arrivals: list[Hook] = []
        self.duplicates = 0
        self._corrupt = 0

    def record_send(self, hook: Hook) -> None:
        hook.sent_at = time.monotonic()
        self.hooks[hook.event_id] = hook

    def record_arrival(self, event_id: str, tenant: str, body: bytes) -> None:
        hook = self.hooks.get(event_id)
        if hook is None or hook.tenant != tenant or hook.body != body:
            self._corrupt += 1
        elif hook.has_arrived:
            self.duplicates += 1
        else:
            hook.arrived_at = time.monotonic()
            self.first_arrivals.append(hook)

    async def wait_for_count(self, count: int) -> None:
        """Waits for `count` first arrivals, as long as there is progress."""
        started_at = time.monotonic()
        while (missing := count - len(self.first_arrivals)) > 0:
            latest = self.first_arrivals[-1].arrived_at if self.first_arrivals else 0
            require(
                time.monotonic() < max(started_at, latest) + STALL_TIMEOUT,
                f"delivery stalled with {missing} of {count} hooks missing",
            )
            await asyncio.sleep(0.05)

    async def verify(self, hooks: Iterable[Hook] | None = None) -> None:
        """Requires that `hooks`, by default all, arrive intact and in key order."""
        missing = list(self.hooks.values() if hooks is None else hooks)
        progressed_at = time.monotonic()
        while remaining := [hook for hook in missing if not hook.has_arrived]:
            if len(remaining) < len(missing):
                progressed_at = time.monotonic()
            missing = remaining
            require(
                time.monotonic() < progressed_at + STALL_TIMEOUT,
                f"{len(missing)} hooks did not arrive; the first is "
                f"{missing[0].stored_id} of {missing[0].tenant}/{missing[0].source}",
            )
            await asyncio.sleep(0.25)
        require(self._corrupt == 0, f"{self._corrupt} messages match no hook sent")
        overtaken = self._overtaken() if self._checks_order else []
        require(
            not overtaken,
            f"{len(overtaken)} hooks arrived after a later hook of their key; "
            f"the first keys are {[hook.key for hook in overtaken[:5]]}",
        )

    def _overtaken(self) -> list[Hook]:
        newest: dict[str, float] = {}
        overtaken = []
        for hook in self.first_arrivals:
            if hook.key is None:
                continue
            if hook.sent_at < newest.get(hook.key, 0):
                overtaken.append(hook)
            else:
                newest[hook.key] = hook.sent_at
        return overtaken
