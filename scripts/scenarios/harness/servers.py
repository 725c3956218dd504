"""Background programs."""

import asyncio
import os
import shutil
from contextlib import suppress
from pathlib import Path

from .checks import ScenarioError, poll, require
from .testbed import ENVIRONMENT, HOST, Testbed


async def start_process(
    bed: Testbed,
    name: str,
    *command: str | Path,
    env: dict[str, str] = ENVIRONMENT,
) -> asyncio.subprocess.Process:
    """Runs `command` until the end of the test, with its output in NAME.log."""
    program = shutil.which(command[0], path=f"{os.environ['PATH']}:/usr/sbin")
    if not program:
        raise ScenarioError(f"{command[0]} is not installed")
    with (bed.directory / f"{name}.log").open("ab") as log:
        process = await asyncio.create_subprocess_exec(
            program, *command[1:], stdout=log, stderr=log, env=env
        )
    bed.cleanup.push_async_callback(kill, process)
    return process


async def kill(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()


async def start_server(
    bed: Testbed,
    port: int,
    *command: str | Path,
    env: dict[str, str] = ENVIRONMENT,
) -> None:
    """Returns when the server listens on `port`. Its log is named after the program."""
    name = Path(command[0]).name
    process = await start_process(bed, name, *command, env=env)
    async for _ in poll(f"{name} to listen"):
        require(process.returncode is None, f"{name} exited")
        with suppress(ConnectionError):
            _, writer = await asyncio.open_connection(HOST, port)
            writer.close()
            return


async def start_sqs(bed: Testbed, queue: str) -> str:
    """Starts `dispatcher sqs`, whose messages can be received. Returns its URL."""
    port = bed.reserve_port()
    options = [f"--addr={HOST}:{port}", f"--queue={queue}"]
    await start_server(bed, port, bed.dispatcher, "sqs", *options)
    return f"http://{HOST}:{port}"


async def start_nginx(bed: Testbed, port: int, servers: str) -> None:
    kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    temporary = "".join(f"{kind}_temp_path {kind};" for kind in kinds)
    config = bed.directory / "nginx.conf"
    config.write_text(f"""
        daemon off; master_process off; pid nginx.pid;
        events {{}}
        http {{ access_log off; {temporary} {servers} }}
    """)
    options: list[str | Path] = ["-e", "stderr", "-p", bed.directory, "-c", config]
    await start_server(bed, port, "nginx", *options)
