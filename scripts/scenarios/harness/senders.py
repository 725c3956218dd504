"""Clients that submit hooks, and the load patterns that drive them."""

import asyncio
import random
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Protocol

import aiohttp
import psycopg
from psycopg.types.json import Jsonb

from .checks import poll, require
from .ledger import EVENT_HEADER, Hook, Ledger
from .node import Node
from .testbed import Testbed


class Sender(Protocol):
    async def send(self, hook: Hook) -> None:
        """Retries until the hook is accepted. Its event ID deduplicates the retries."""


class HttpSender:
    """A webhook provider behind a load balancer that picks nodes at random."""

    def __init__(self, bed: Testbed, ledger: Ledger, *nodes: Node) -> None:
        self.nodes = list(nodes)
        self.retries = 0
        self._http = bed.http
        self._ledger = ledger

    async def send(self, hook: Hook) -> None:
        self._ledger.record_send(hook)
        async for _ in poll("a node to accept a hook"):
            with suppress(aiohttp.ClientError, TimeoutError):
                hook.stored_id = await self._post(hook)
            if hook.stored_id:
                hook.accepted_at = time.monotonic()
                return
            self.retries += 1

    async def _post(self, hook: Hook) -> uuid.UUID | None:
        url = f"{random.choice(self.nodes).ingest_url}/{hook.tenant}/{hook.source}"
        headers = {EVENT_HEADER: hook.event_id, "content-type": "application/json"}
        async with self._http.post(url, data=hook.body, headers=headers) as response:
            if response.status == 503:
                return None
            require(response.status == 201, f"POST {url} returned {response.status}")
            return uuid.UUID((await response.json())["id"])


class SqlSender:
    """An application connection that commits an order together with its hook."""

    def __init__(self, bed: Testbed, ledger: Ledger, url: str) -> None:
        self.errors: list[psycopg.Error] = []
        self._cleanup = bed.cleanup
        self._ledger = ledger
        self._url = url
        self._connection: psycopg.AsyncConnection | None = None

    async def send(self, hook: Hook) -> None:
        self._ledger.record_send(hook)
        async for _ in poll("dispatch.enqueue to commit"):
            try:
                await self._enqueue(hook)
            except psycopg.OperationalError as error:
                self.errors.append(error)
            else:
                hook.accepted_at = time.monotonic()
                return

    async def _enqueue(self, hook: Hook) -> None:
        if self._connection is None or self._connection.closed:
            self._connection = await psycopg.AsyncConnection.connect(self._url)
            self._cleanup.push_async_callback(self._connection.close)
        headers = Jsonb({EVENT_HEADER: hook.event_id})
        async with self._connection.transaction():
            await self._connection.execute(
                "INSERT INTO orders VALUES (%s) ON CONFLICT DO NOTHING", [hook.event_id]
            )
            cursor = await self._connection.execute(
                "SELECT dispatch.enqueue(%s, %s, %s, headers => %s, dedupe_key => %s)",
                [hook.source, hook.tenant, hook.body, headers, hook.event_id],
            )
            [(hook.stored_id,)] = await cursor.fetchall()


async def send_at_rate(sender: Sender, hooks: Iterable[Hook], rate: float) -> None:
    """Sends on a fixed schedule, so that a slow response delays no later request."""
    started_at = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        for index, hook in enumerate(hooks):
            await asyncio.sleep(started_at + index / rate - time.monotonic())
            tasks.create_task(sender.send(hook))


async def send_in_key_order(sender: Sender, hooks: Iterable[Hook]) -> None:
    """Sends as fast as possible with one request in flight per key."""
    by_key: dict[str | None, list[Hook]] = defaultdict(list)
    for hook in hooks:
        by_key[hook.key].append(hook)

    async def send_each(sequence: list[Hook]) -> None:
        for hook in sequence:
            await sender.send(hook)

    async with asyncio.TaskGroup() as tasks:
        for sequence in by_key.values():
            tasks.create_task(send_each(sequence))


async def send_until(
    stop: asyncio.Event, sender: Sender, new_hook: Callable[[], Hook], rate: float
) -> None:
    """Sends one hook at a time, at most `rate` per second."""
    while not stop.is_set():
        await asyncio.gather(sender.send(new_hook()), asyncio.sleep(1 / rate))
