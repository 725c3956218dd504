"""A `worker` process whose command reports each hook to the ledger."""

import asyncio
import time
from contextlib import suppress
from pathlib import Path

import aiohttp
import tomli_w

from .checks import poll, require, wait_until
from .ledger import Address, Message
from .node import Config
from .servers import start_process
from .testbed import HOST, Testbed

# Appends one line to the file $0. The hook's body must be a single line.
HANDLER = (
    "read -r body; printf '%s %s %s %s\\n' "
    '"$DISPATCH_HEADER_X_EVENT_ID" "$DISPATCH_ID" "$DISPATCH_TENANT_ID" "$body" >>"$0"'
)


class Worker:
    _process: asyncio.subprocess.Process

    def __init__(
        self,
        bed: Testbed,
        binary: Path,
        source: Config,
        name: str,
        handler: Config | None = None,
    ) -> None:
        """With another `handler`, no hook is reported."""
        self.name = name
        # Includes duplicates, and continues across restarts.
        self.handled_at: list[float] = []
        self._bed = bed
        self._binary = binary
        self._address = f"{HOST}:{bed.reserve_port()}"
        self._config = bed.directory / f"{name}.toml"
        handler = handler or self._reporting_handler()
        config = {"metrics_addr": self._address, "source": source, "handler": handler}
        self._config.write_text(tomli_w.dumps(config))

    async def start(self) -> None:
        self._process = await start_process(
            self._bed, self.name, self._binary, f"--config={self._config}"
        )

    async def shut_down(self) -> None:
        self._require_running()
        process = self._process
        process.terminate()
        await wait_until(lambda: process.returncode is not None, f"{self.name} to exit")
        status = process.returncode
        require(status == 0, f"{self.name} exited with status {status}")

    async def is_healthy(self) -> bool:
        self._require_running()
        with suppress(aiohttp.ClientConnectionError):
            async with self._bed.http.get(f"http://{self._address}/health") as response:
                return response.ok
        return False

    async def wait_for_hook(self) -> None:
        count = len(self.handled_at)
        async for _ in poll(f"{self.name} to handle a hook"):
            self._require_running()
            if len(self.handled_at) > count:
                return

    def _reporting_handler(self) -> Config:
        output = self._bed.directory / f"{self.name}.handled"
        output.touch()
        self._bed.cleanup.callback(asyncio.create_task(self._follow(output)).cancel)
        return {"kind": "command", "command": ["/bin/sh", "-c", HANDLER, str(output)]}

    def _require_running(self) -> None:
        status = self._process.returncode
        require(status is None, f"{self.name} exited with status {status}")

    async def _follow(self, output: Path) -> None:
        with output.open() as file:
            partial = ""
            while True:
                *lines, partial = (partial + file.read()).split("\n")
                for line in lines:
                    event_id, stored_id, tenant, body = line.split(" ", 3)
                    self._bed.ledger.record_arrival(
                        Message(Address(), event_id, stored_id, tenant, body.encode())
                    )
                    self.handled_at.append(time.monotonic())
                await asyncio.sleep(0.05)
