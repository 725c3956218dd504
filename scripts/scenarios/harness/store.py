"""The two stores, as seen from outside the dispatcher."""

import asyncio
import sqlite3
from contextlib import closing, suppress
from enum import IntEnum, StrEnum
from pathlib import Path

from .checks import poll
from .node import Node
from .postgres import NODE_ROLE, Server, connection_url
from .testbed import Testbed


class StoreKind(StrEnum):
    SQLITE = "sqlite"
    POSTGRES = "postgres"


class State(IntEnum):
    DELIVERED = 1
    DEAD = 2


class SqliteStore:
    RANDOM_ID = "randomblob(16)"
    # How many nodes a scenario runs on it.
    NODES = 1

    def __init__(self, path: Path) -> None:
        self.path = path
        self.url = f"sqlite:{path}"

    async def size(self) -> int:
        """Bytes in all files of the store, which a rewrite may be renaming."""
        total = 0
        for file in self.path.parent.glob(f"{self.path.name}*"):
            with suppress(FileNotFoundError):
                total += file.stat().st_size
        return total

    async def bytes_read(self, node: Node) -> int:
        """Bytes that the node read from outside SQLite's page cache."""
        return node.process_counter("io", "rchar")

    async def load(self, script: str) -> None:
        def execute() -> None:
            with closing(sqlite3.connect(self.path)) as connection:
                connection.execute("PRAGMA cache_size = -200000")
                connection.executescript(script)

        await asyncio.to_thread(execute)

    async def count(self, relation: str) -> int:
        with closing(sqlite3.connect(self.path)) as connection:
            [(count,)] = connection.execute(f"SELECT count(*) FROM {relation}")
        return int(count)

    @staticmethod
    def blob(value: bytes) -> str:
        return f"x'{value.hex()}'"


class PostgresStore:
    RANDOM_ID = "uuid_send(gen_random_uuid())"
    NODES = 3

    def __init__(self, server: Server) -> None:
        self.server = server
        self.url = connection_url(NODE_ROLE, server)

    async def size(self) -> int:
        """Bytes in the store's tables and indexes."""
        return await self._sum_over_tables("pg_total_relation_size(relid)")

    async def bytes_read(self, node: Node) -> int:
        """Bytes in the table and index blocks that any session accessed, cached or not."""
        return await self._sum_over_tables("""
            (heap_blks_read + heap_blks_hit + coalesce(idx_blks_read + idx_blks_hit, 0))
            * current_setting('block_size')::bigint
        """)

    async def load(self, script: str) -> None:
        await self.server.query(script)
        # Autovacuum would otherwise read the new rows during the measurement.
        await self.server.query("VACUUM ANALYZE")
        await self.server.wait_until(
            "count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'client backend'",
            "the loading sessions to publish their statistics",
        )
        await self.server.query("SELECT pg_stat_reset()")

    async def count(self, relation: str) -> int:
        [count] = await self.server.query(f"SELECT count(*) FROM {relation}")
        return int(count)

    @staticmethod
    def blob(value: bytes) -> str:
        return f"decode('{value.hex()}', 'hex')"

    async def _sum_over_tables(self, expression: str) -> int:
        [total] = await self.server.query(f"""
            SELECT sum({expression}) FROM pg_statio_user_tables
            WHERE schemaname = 'dispatch'
        """)
        return int(total)


Store = SqliteStore | PostgresStore


async def create_store(
    bed: Testbed, kind: StoreKind, binary: Path | None = None
) -> Store:
    if kind == StoreKind.SQLITE:
        return SqliteStore(bed.directory / "hooks.db")
    return PostgresStore(await Server.primary(bed, binary=binary))


def insert_hooks(
    store: Store,
    count: int,
    start_ms: int,
    span_ms: int,
    state: State = State.DELIVERED,
    tenants: int = 1,
    body: bytes = b"x" * 200,
) -> str:
    """SQL that appends hooks spread evenly over a time span, with keys from `order-0`."""
    failure = "'permanent', 'HookRefused'" if state == State.DEAD else "NULL, NULL"
    return f"""
        WITH RECURSIVE numbers(n) AS (
            SELECT CAST(0 AS bigint) UNION ALL SELECT n + 1 FROM numbers WHERE n < {count}
        ), times AS (
            SELECT n, {start_ms} + n * {span_ms} / {count} AS at
            FROM numbers WHERE n < {count}
        )
        INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body)
        SELECT (at << 20) + n % (1 << 20), {store.RANDOM_ID}, at, 'main',
            'tenant-' || (n % {tenants}),
            '{{"received_at":' || at || ',"dedupe_key":"order-' || n || '"}}',
            {store.blob(body)}
        FROM times;

        INSERT INTO deliveries(hook, sink, tenant, state, due, attempts, class, code)
        SELECT seq, 'main', tenant, {state.value}, kept_at, 1, {failure}
        FROM hooks WHERE seq >= {start_ms << 20};
    """


async def wait_until_indexed(store: Store) -> None:
    """Waits until less than one block of 1,000 hooks is missing from the search index."""
    full_block = """(
        SELECT seq FROM hooks
        WHERE seq > (SELECT coalesce(max(last_hook), 0) FROM hook_blocks)
        ORDER BY seq LIMIT 1 OFFSET 999) unindexed"""
    async for _ in poll("the search index", timeout=900, interval=1):
        if await store.count(full_block) == 0:
            return
