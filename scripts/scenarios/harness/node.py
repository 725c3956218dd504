"""A `dispatcher serve` process and its configuration."""

import asyncio
import json
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

import aiohttp
import tomli_w

from .checks import poll, require, wait_until
from .ledger import EVENT_HEADER
from .servers import kill, start_process
from .testbed import HOST, Testbed

Config = dict[str, Any]


def configuration(store_url: str, **sinks: Config) -> Config:
    """Gives each sink a source of the same name that accepts any tenant."""
    sources = {
        name: {
            "sinks": [name],
            "verify": {"type": "none"},
            "trust_url_tenant": True,
            "dedupe": {"header": EVENT_HEADER},
        }
        for name in sinks
    }
    return {"store": {"url": store_url}, "sources": sources, "sinks": sinks}


class Node:
    _process: asyncio.subprocess.Process

    def __init__(self, bed: Testbed, binary: Path, config: Config, name: str) -> None:
        ingest_port, admin_port = bed.reserve_port(), bed.reserve_port()
        self.name = name
        self.ingest_address = f"{HOST}:{ingest_port}"
        self.ingest_port = ingest_port
        self.ingest_url = f"http://{self.ingest_address}/webhooks"
        self.admin_url = f"http://{HOST}:{admin_port}"
        self.admin_headers: dict[str, str] = {}
        self._bed = bed
        self._binary = binary
        self._config = bed.directory / f"{name}.toml"
        self.log = bed.directory / f"{name}.log"
        self._listeners = {
            "http": {"ip": HOST, "port": ingest_port},
            "admin": {"ip": HOST, "port": admin_port},
        }
        self.configure(config)

    @classmethod
    async def start(
        cls,
        bed: Testbed,
        config: Config,
        name: str = "node",
        binary: Path | None = None,
    ) -> Self:
        """Runs `binary`, by default the dispatcher under test, on free ports."""
        node = cls(bed, binary or bed.dispatcher, config, name)
        await node._spawn()
        return node

    @classmethod
    async def start_many(cls, bed: Testbed, config: Config, count: int) -> list[Self]:
        async with asyncio.TaskGroup() as tasks:
            starts = [
                tasks.create_task(cls.start(bed, config, f"node-{index}"))
                for index in range(count)
            ]
        return [start.result() for start in starts]

    @property
    def exit_status(self) -> int | None:
        return self._process.returncode

    def configure(self, config: Config) -> None:
        """Writes the file that the next reload or restart reads.

        Without `admin.auth`, the admin API is opened, in a way that every release accepts.
        """
        listeners = {
            table: config.get(table, {}) | address
            for table, address in self._listeners.items()
        }
        listeners["admin"].setdefault("auth", {"mode": "none"})
        self._config.write_text(tomli_w.dumps(config | listeners))

    async def kill(self) -> None:
        await kill(self._process)

    async def restart(self) -> None:
        await self.kill()
        await self._spawn()

    async def shut_down(self) -> None:
        self._process.terminate()
        await wait_until(lambda: self.exit_status is not None, f"{self.name} to exit")
        status = self.exit_status
        require(status == 0, f"{self.name} exited with status {status}")

    async def wait_until_ready(self) -> None:
        async for _ in poll(f"{self.name} to be ready"):
            status = self._process.returncode
            require(status is None, f"{self.name} exited with status {status}")
            with suppress(aiohttp.ClientConnectionError):
                if await self.status("/ready") == 200:
                    return

    async def status(self, path: str) -> int:
        async with self._bed.http.get(self.admin_url + path) as response:
            return response.status

    async def request(self, method: str, path: str, body: object = None) -> str:
        url = self.admin_url + path
        async with self._bed.http.request(
            method, url, json=body, headers=self.admin_headers
        ) as response:
            text = await response.text()
        require(response.ok, f"{method} {path} returned {response.status}: {text}")
        return text

    async def api(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(await self.request(method, path, body))

    async def post(self, path: str, **body: object) -> None:
        await self.request("POST", path, body)

    async def ingest(
        self, path: str, body: bytes, headers: dict[str, str] | None = None
    ) -> Any:
        """Posts a request that the ledger does not follow, and returns the receipt."""
        url = f"{self.ingest_url}/{path}"
        headers = {"content-type": "application/json"} | (headers or {})
        async with self._bed.http.post(url, data=body, headers=headers) as response:
            text = await response.text()
        require(response.ok, f"POST {url} returned {response.status}: {text}")
        return json.loads(text)

    async def wait_for(self, path: str, condition: Callable[[Any], object]) -> None:
        """Waits until the admin API's response meets the condition."""
        async for _ in poll(f"the expected response from {path}"):
            if condition(await self.api("GET", path)):
                return

    async def put_sinks(self, tenant: str, *sinks: Config) -> None:
        await self.request("PUT", f"/v1/tenants/{tenant}/sinks", {"sinks": sinks})

    async def reload(self) -> None:
        start = self.log.stat().st_size
        self._process.send_signal(signal.SIGHUP)
        async for _ in poll(f"{self.name} to reload its configuration"):
            if b"configuration reloaded" in self.log.read_bytes()[start:]:
                return

    async def pause(self, sink: str) -> None:
        await self.post(f"/v1/sinks/{sink}/pause")
        # A pause may need a second to take effect.
        await asyncio.sleep(1)

    async def resume(self, sink: str) -> None:
        await self.post(f"/v1/sinks/{sink}/resume")

    async def metric(self, name: str, **labels: str) -> int:
        """The sum of a metric's samples that have these labels."""
        lines = (await self.request("GET", "/metrics")).splitlines()
        prefixes = (name + "{", name + " ")
        samples = (line for line in lines if line.startswith(prefixes))
        pairs = [f'{label}="{value}"' for label, value in labels.items()]
        matching = (it for it in samples if all(pair in it for pair in pairs))
        return round(sum(float(sample.split()[-1]) for sample in matching))

    async def wait_until_drained(self) -> None:
        async for _ in poll(f"{self.name} to report no pending deliveries"):
            if await self.metric("ankusa_queue_pending") == 0:
                return

    def process_counter(self, file: str, name: str) -> int:
        lines = Path(f"/proc/{self._process.pid}/{file}").read_text().splitlines()
        fields = dict(line.split(":", 1) for line in lines)
        return int(fields[name].split()[0])

    def descriptors(self) -> int:
        return len(os.listdir(f"/proc/{self._process.pid}/fd"))

    def cpu_seconds(self) -> float:
        stat = Path(f"/proc/{self._process.pid}/stat").read_text()
        user, system = stat.rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    async def _spawn(self) -> None:
        command = [str(self._binary), "serve", f"--config={self._config}"]
        self._process = await start_process(
            self._bed, self.name, *command, env=self._bed.node_environment
        )
        await self.wait_until_ready()
