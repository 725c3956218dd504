"""What an operator does to each store: measuring, backing up and failing over."""

import asyncio
import sqlite3
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from ..harness.checks import STALL_TIMEOUT, require
from ..harness.postgres import (
    NODE_ROLE,
    OWNER_ROLE,
    Server,
    connection_url,
    program_directory,
)
from ..harness.store import PostgresStore, SqliteStore
from ..harness.testbed import Testbed, run_command
from .plan import Plan

# A node on a restored copy must not deliver to the tenants' live destinations.
DETACH_TENANTS = "DELETE FROM tenants"
INDEX_ENTRY_BYTES = 16


@dataclass(frozen=True)
class Rows:
    hooks: int
    keys: int
    # Only SQLite has its own index of dedupe keys.
    index_entries: int | None = None


class Sqlite(SqliteStore):
    def __init__(self, bed: Testbed) -> None:
        super().__init__(bed.directory / "hooks.db")
        self._binary = bed.dispatcher

    async def count_rows(self) -> Rows:
        def count() -> Rows:
            uri = f"{self.path.as_uri()}?mode=ro"
            with closing(sqlite3.connect(uri, STALL_TIMEOUT, uri=True)) as connection:
                [(hooks, keys, index_bytes)] = connection.execute("""SELECT
                    (SELECT count(*) FROM hooks),
                    (SELECT count(*) FROM dedupe_keys) + (SELECT count(*) FROM repeats),
                    (SELECT coalesce(sum(length(entries)), 0) FROM dedupe_buckets)
                """)
            return Rows(hooks, keys, index_bytes // INDEX_ENTRY_BYTES)

        return await asyncio.to_thread(count)

    @asynccontextmanager
    async def restored_backup(self) -> AsyncIterator[str]:
        """Takes a backup, restores it elsewhere and yields the URL of the copy."""
        with tempfile.TemporaryDirectory(dir=self.path.parent) as directory:
            backup, copy = Path(directory, "backup.db"), Path(directory, "copy.db")
            await run_command(self._binary, "backup", "--store", self.path, backup)
            await run_command(self._binary, "restore", "--store", copy, backup)
            await asyncio.to_thread(self._prepare, copy)
            yield f"sqlite:{copy}"

    @staticmethod
    def _prepare(copy: Path) -> None:
        with closing(sqlite3.connect(copy)) as connection:
            findings = connection.execute("PRAGMA integrity_check").fetchall()
            require(findings == [("ok",)], f"the backup is corrupt: {findings}")
            connection.executescript(DETACH_TENANTS)


class Postgres(PostgresStore):
    def __init__(self, bed: Testbed, primary: Server) -> None:
        super().__init__(primary)
        self._dump = bed.directory / "backup.dump"
        self._standby = Server(bed, "standby")
        self.url = connection_url(NODE_ROLE, primary, self._standby)

    @classmethod
    async def start(cls, bed: Testbed, plan: Plan) -> Self:
        primary = await Server.primary(bed)
        await primary.configure(
            # With a real retention period, autovacuum runs many times in each.
            autovacuum_naptime=f"{max(plan.keep // 4, 5)}s",
            # Only processes crash here, and a busy disk must not end a node's lease.
            fsync="off",
            max_wal_size="128MB",
            wal_keep_size="64MB",
        )
        return cls(bed, primary)

    async def count_rows(self) -> Rows:
        return Rows(await self.count("hooks"), await self.count("repeats"))

    @asynccontextmanager
    async def restored_backup(self) -> AsyncIterator[str]:
        """Takes a backup, restores it elsewhere and yields the URL of the copy."""
        await run_command(
            program_directory() / "pg_dump",
            "--schema=dispatch",
            "--format=custom",
            "--compress=0",
            f"--file={self._dump}",
            connection_url(OWNER_ROLE, self.server),
        )
        await self.server.query("CREATE DATABASE restored")
        try:
            url = connection_url(OWNER_ROLE, self.server, database="restored")
            restore = program_directory() / "pg_restore"
            await run_command(restore, f"--dbname={url}", self._dump)
            await self.server.query(DETACH_TENANTS, database="restored")
            yield url
        finally:
            await self.server.query("DROP DATABASE restored WITH (FORCE)")

    async def add_standby(self) -> None:
        """The standby is synchronous, so the failover excuses no loss."""
        await self._standby.follow(self.server)
        await self.server.configure(synchronous_standby_names="*")
        await self.server.wait_until(
            "sync_state = 'sync' FROM pg_stat_replication", "synchronous replication"
        )
        # Commits wait only once the checkpointer has loaded the setting too.
        await self.server.query("CHECKPOINT")
        await self.server.query("INSERT INTO public.orders VALUES ('replicated')")

    async def fail_over(self) -> None:
        await self.server.crash()
        await self._standby.promote()
        self.server = self._standby


Database = Sqlite | Postgres
