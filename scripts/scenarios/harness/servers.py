"""Background programs other than `dispatcher serve`."""

import asyncio
from contextlib import suppress
from pathlib import Path

from .checks import poll, require
from .testbed import HOST, Testbed


async def start_process(
    bed: Testbed, name: str, *command: str | Path, env: dict[str, str] | None = None
) -> asyncio.subprocess.Process:
    """Runs `command` until the end of the test, with its output in NAME.log."""
    with (bed.directory / f"{name}.log").open("ab") as log:
        process = await asyncio.create_subprocess_exec(
            *command, stdout=log, stderr=log, env=env
        )

    async def stop() -> None:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()

    bed.cleanup.push_async_callback(stop)
    return process


async def start_server(
    bed: Testbed, port: int, *command: str | Path, env: dict[str, str] | None = None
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
