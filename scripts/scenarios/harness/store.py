"""The two stores, as seen from outside the dispatcher."""

import asyncio
import sqlite3
from contextlib import closing, suppress
from enum import IntEnum, StrEnum
from pathlib import Path

from .postgres import NODE_ROLE, Server, connection_url
from .testbed import Testbed


class StoreKind(StrEnum):
    SQLITE = "sqlite"
    POSTGRES = "postgres"


class State(IntEnum):
    DELIVERED = 1
    DEAD = 2


class SqliteStore:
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


class PostgresStore:
    NODES = 3

    def __init__(self, server: Server) -> None:
        self.server = server
        self.url = connection_url(NODE_ROLE, server)

    async def size(self) -> int:
        """Bytes in the store's tables and indexes."""
        [total] = await self.server.query("""
            SELECT sum(pg_total_relation_size(relid)) FROM pg_statio_user_tables
            WHERE schemaname = 'dispatch'
        """)
        return int(total)

    async def count(self, relation: str) -> int:
        [count] = await self.server.query(f"SELECT count(*) FROM {relation}")
        return int(count)


Store = SqliteStore | PostgresStore


async def create_store(
    bed: Testbed, kind: StoreKind, binary: Path | None = None
) -> Store:
    if kind == StoreKind.SQLITE:
        return SqliteStore(bed.directory / "hooks.db")
    return PostgresStore(await Server.primary(bed, binary=binary))
