"""Ownership of the files, ports and processes of one run."""

import asyncio
import os
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp

from .checks import STALL_TIMEOUT, require
from .journal import Journal, Rule
from .ledger import Ledger

HOST = "127.0.0.1"
# Child processes inherit no credentials, proxies or PG* variables; only faketime's clock.
ENVIRONMENT = {"AWS_EC2_METADATA_DISABLED": "true", "NO_COLOR": "1"} | {
    name: value
    for name, value in os.environ.items()
    if name == "LD_PRELOAD" or name.startswith("FAKETIME")
}
LOG_TAIL_LINES = 15


@dataclass(frozen=True)
class Testbed:
    dispatcher: Path
    ledger: Ledger
    directory: Path
    http: aiohttp.ClientSession
    cleanup: AsyncExitStack
    node_environment: dict[str, str] = field(default_factory=ENVIRONMENT.copy)

    def reserve_port(self) -> int:
        """Returns a port that stays reserved even while its server is down.

        Linux lets a server with SO_REUSEADDR bind beside a socket that does not listen.
        """
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return int(holder.getsockname()[1])


@asynccontextmanager
async def testbed(
    dispatcher: Path, excused: Collection[Rule] = (Rule.ONCE,)
) -> AsyncIterator[Testbed]:
    """Removes everything on exit. On failure, first prints the end of each log.

    Duplicates are excused by default, because a busy machine causes timeouts.
    """
    async with AsyncExitStack() as cleanup:
        temporary = tempfile.TemporaryDirectory(prefix="scenario-")
        directory = Path(cleanup.enter_context(temporary))
        # PostgreSQL may run as another user.
        directory.chmod(0o711)
        http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=256),
            timeout=aiohttp.ClientTimeout(total=STALL_TIMEOUT),
        )
        await cleanup.enter_async_context(http)
        try:
            ledger = Ledger(Journal(directory.name, excused=excused))
            yield Testbed(dispatcher, ledger, directory, http, cleanup)
        except Exception:
            # Kafka's binary segments have the same suffix, and numbers as names.
            for log in sorted(directory.rglob("[!0-9]*.log")):
                tail = log.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
                print(f"--- {log.name}", *tail, sep="\n", file=sys.stderr)
            raise


async def run_command(*command: str | Path, user: str | None = None) -> None:
    process = await asyncio.create_subprocess_exec(
        *command,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        cwd="/",
        env=ENVIRONMENT,
        user=user,
    )
    try:
        output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()
    require(
        process.returncode == 0,
        f"{command[0]} exited with status {process.returncode}: {output.decode()}",
    )
