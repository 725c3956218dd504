"""Clients that submit hooks, and the load patterns that drive them."""

import asyncio
import random
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Protocol

import aiohttp
import psycopg
from psycopg.types.json import Jsonb

from .checks import poll, require
from .ledger import EVENT_HEADER, Hook
from .node import Node
from .testbed import Testbed


class Sender(Protocol):
    async def send(self, hook: Hook) -> None:
        """Retries until the hook is accepted. Its event ID deduplicates the retries."""


class HttpSender:
    """A webhook provider behind a load balancer that picks nodes at random."""

    def __init__(self, bed: Testbed, *nodes: Node) -> None:
        self.nodes = list(nodes)
        self.retries = 0
        self._http = bed.http
        self._ledger = bed.ledger

    async def send(self, hook: Hook) -> None:
        self._ledger.record_send(hook)
        async for _ in poll("a node to accept a hook"):
            with suppress(aiohttp.ClientError, TimeoutError):
                if stored_id := await self._post(hook):
                    self._ledger.record_receipt(hook, stored_id)
                    return
            self.retries += 1

    async def _post(self, hook: Hook) -> str | None:
        url = f"{random.choice(self.nodes).ingest_url}/{hook.tenant}/{hook.source}"
        headers = {EVENT_HEADER: hook.event_id, "content-type": "application/json"}
        async with self._http.post(url, data=hook.body, headers=headers) as response:
            if response.status == 503:
                return None
            require(response.status == 201, f"POST {url} returned {response.status}")
            return str((await response.json())["id"])


class SqlSender:
    """An application connection that commits an order together with its hook."""

    def __init__(self, bed: Testbed, url: str) -> None:
        self.errors: list[psycopg.Error] = []
        self._cleanup = bed.cleanup
        self._ledger = bed.ledger
        self._url = url
        self._connection: psycopg.AsyncConnection | None = None

    async def send(self, hook: Hook) -> None:
        self._ledger.record_send(hook)
        async for _ in poll("dispatch.enqueue to commit"):
            try:
                stored_id = await self._enqueue(hook)
            except psycopg.OperationalError as error:
                self.errors.append(error)
            else:
                self._ledger.record_receipt(hook, stored_id)
                return

    async def _enqueue(self, hook: Hook) -> str:
        if self._connection is None or self._connection.closed:
            self._connection = await psycopg.AsyncConnection.connect(self._url)
            self._cleanup.push_async_callback(self._connection.close)
        async with self._connection.transaction():
            await self._connection.execute(
                "INSERT INTO orders VALUES (%s) ON CONFLICT DO NOTHING", [hook.event_id]
            )
            return await _enqueue(self._connection, hook)


async def _enqueue(connection: psycopg.AsyncConnection, hook: Hook) -> str:
    headers = Jsonb({EVENT_HEADER: hook.event_id})
    cursor = await connection.execute(
        "SELECT dispatch.enqueue(%s, %s, %s, headers => %s, dedupe_key => %s)",
        [hook.source, hook.tenant, hook.body, headers, hook.event_id],
    )
    [(stored_id,)] = await cursor.fetchall()
    return str(stored_id)


async def enqueue_together(bed: Testbed, url: str, hooks: Iterable[Hook]) -> None:
    """Enqueues the hooks in one transaction."""
    async with await psycopg.AsyncConnection.connect(url) as connection:
        for hook in hooks:
            bed.ledger.record_send(hook)
            bed.ledger.record_receipt(hook, await _enqueue(connection, hook))


async def send_at_rate(sender: Sender, hooks: Iterable[Hook], rate: float) -> None:
    """Sends on a fixed schedule, so that a slow response delays no later request."""
    started_at = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        for index, hook in enumerate(hooks):
            await asyncio.sleep(started_at + index / rate - time.monotonic())
            tasks.create_task(sender.send(hook))


async def send_all(sender: Sender, hooks: Iterable[Hook], clients: int = 32) -> None:
    """Sends as fast as possible. Each key has one client; other hooks share `clients`."""
    sequences: dict[str | int, list[Hook]] = defaultdict(list)
    for index, hook in enumerate(hooks):
        sequences[hook.key or index % clients].append(hook)

    async def send_each(sequence: list[Hook]) -> None:
        for hook in sequence:
            await sender.send(hook)

    async with asyncio.TaskGroup() as tasks:
        for sequence in sequences.values():
            tasks.create_task(send_each(sequence))


@asynccontextmanager
async def traffic(
    senders: Sequence[Sender], new_hook: Callable[[int], Hook], rate: float
) -> AsyncIterator[None]:
    """Sends at most `rate` hooks per second in the background.

    Each sender sends one hook at a time, which `new_hook` makes from its index.
    """
    stop = asyncio.Event()

    async def client(index: int, sender: Sender) -> None:
        while not stop.is_set():
            interval = asyncio.sleep(len(senders) / rate)
            await asyncio.gather(sender.send(new_hook(index)), interval)

    async with asyncio.TaskGroup() as tasks:
        for index, sender in enumerate(senders):
            tasks.create_task(client(index, sender))
        yield
        stop.set()
