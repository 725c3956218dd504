"""The two stores, as seen from outside the dispatcher."""

import asyncio
import sqlite3
from contextlib import closing
from enum import StrEnum
from pathlib import Path

from .checks import poll
from .node import Node
from .postgres import NODE_ROLE, Server, connection_url
from .testbed import Testbed


class StoreKind(StrEnum):
    SQLITE = "sqlite"
    POSTGRES = "postgres"


class SqliteStore:
    RANDOM_ID = "randomblob(16)"

    def __init__(self, path: Path) -> None:
        self._path = path
        self.url = f"sqlite:{path}"

    async def size(self) -> int:
        """Bytes in the database file and its WAL."""
        files = self._path.parent.glob(f"{self._path.name}*")
        return sum(file.stat().st_size for file in files)

    async def bytes_read(self, node: Node) -> int:
        """Bytes that the node read from outside SQLite's page cache."""
        return node.process_counter("io", "rchar")

    async def load(self, script: str) -> None:
        def execute() -> None:
            with closing(sqlite3.connect(self._path)) as connection:
                connection.execute("PRAGMA cache_size = -200000")
                connection.executescript(script)

        await asyncio.to_thread(execute)

    async def count(self, relation: str) -> int:
        with closing(sqlite3.connect(self._path)) as connection:
            [(count,)] = connection.execute(f"SELECT count(*) FROM {relation}")
        return int(count)

    @staticmethod
    def blob(value: bytes) -> str:
        return f"x'{value.hex()}'"


class PostgresStore:
    RANDOM_ID = "uuid_send(gen_random_uuid())"

    def __init__(self, server: Server) -> None:
        self._server = server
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
        await self._server.query(script)
        # Autovacuum would otherwise read the new rows during the measurement.
        await self._server.query("VACUUM ANALYZE")
        await self._server.wait_until(
            "count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'client backend'",
            "the loading sessions to publish their statistics",
        )
        await self._server.query("SELECT pg_stat_reset()")

    async def count(self, relation: str) -> int:
        [count] = await self._server.query(f"SELECT count(*) FROM {relation}")
        return int(count)

    @staticmethod
    def blob(value: bytes) -> str:
        return f"decode('{value.hex()}', 'hex')"

    async def migrate(self, dispatcher: Path) -> None:
        await self._server.migrate(dispatcher)

    async def set_autovacuum_interval(self, seconds: int) -> None:
        await self._server.configure(autovacuum_naptime=f"{seconds}s")

    async def _sum_over_tables(self, expression: str) -> int:
        [total] = await self._server.query(f"""
            SELECT sum({expression}) FROM pg_statio_user_tables
            WHERE schemaname = 'dispatch'
        """)
        return int(total)


Store = SqliteStore | PostgresStore


async def create_store(bed: Testbed, kind: StoreKind, dispatcher: Path) -> Store:
    if kind == StoreKind.SQLITE:
        return SqliteStore(bed.directory / "hooks.db")
    return PostgresStore(await Server.primary(bed, dispatcher))


async def wait_until_indexed(store: Store) -> None:
    """Waits until less than one block of 1,000 hooks is missing from the search index."""
    full_block = """(
        SELECT seq FROM hooks
        WHERE seq > (SELECT coalesce(max(last_hook), 0) FROM hook_blocks)
        ORDER BY seq LIMIT 1 OFFSET 999) unindexed"""
    async for _ in poll("the search index", timeout=900, interval=1):
        if await store.count(full_block) == 0:
            return
