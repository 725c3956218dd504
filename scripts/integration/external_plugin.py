"""Usage: external_plugin.py BINARY CONFIG

Tests that the plugin of docs/plugins.md gets the host's features.
"""

import asyncio
import base64
import hmac
import json
import sys
import tomllib
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
from scenarios.harness.checks import poll, require
from scenarios.harness.node import Node
from scenarios.harness.testbed import testbed

JOURNALS = Path("journals")
TENANT_KEY = "key-of-one-tenant-7f2c9d41"


@dataclass(frozen=True)
class Host:
    node: Node
    http: aiohttp.ClientSession

    async def send(self, tenant: str, event_type: str, numbers: range) -> None:
        url = f"{self.node.ingest_url}/{tenant}/billing"
        for number in numbers:
            event = {"type": event_type, "number": number}
            async with self.http.post(url, json=event) as response:
                require(response.ok, f"ingest returned {response.status}")

    async def admin(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(await self.node.request(method, path, body))


async def expect_journal(name: str, key: str, expected: range) -> None:
    path = JOURNALS / name
    async for _ in poll(f"{len(expected)} lines in {path}"):
        if path.read_text().count("\n") >= len(expected):
            break
    numbers = []
    for line in map(json.loads, path.read_text().splitlines()):
        signature = hmac.digest(key.encode(), line["body"].encode(), "sha256")
        require(line["signature"] == signature.hex(), f"{path}: wrong signature")
        body = base64.b64decode(json.loads(line["body"])["body_base64"])
        numbers.append(json.loads(body)["number"])
    require(numbers == list(expected), f"{path}: expected {expected}, got {numbers}")


async def templates_and_filters(host: Host, key: str) -> None:
    for tenant, numbers in ("acme", range(5)), ("globex", range(5, 10)):
        (JOURNALS / tenant).touch()
        await host.send(tenant, "customer.created", range(100, 103))
        await host.send(tenant, "invoice.paid", numbers)
    await expect_journal("acme", key, range(5))
    await expect_journal("globex", key, range(5, 10))


async def swap_with_ordered_backlog(host: Host) -> None:
    # Writes to a directory fail, so the first hook is retried and blocks the others.
    (JOURNALS / "initech").mkdir()
    await host.send("initech", "invoice.paid", range(50))
    (JOURNALS / "swapped").touch()
    sink = {
        "name": "out",
        "kind": "journal",
        "signing_key": TENANT_KEY,
        "ordered": True,
    }
    route = "/v1/tenants/initech/sinks"
    for name, status in ("missing", "failed"), ("swapped", "ok"):
        sink["path"] = str(JOURNALS / name)
        preview = await host.admin("PUT", f"{route}?dry_run=true", {"sinks": [sink]})
        require(preview["checks"][0]["status"] == status, f"dry run: {preview}")
    await host.admin("PUT", route, {"sinks": [sink]})
    await host.send("initech", "invoice.paid", range(50, 100))
    await expect_journal("swapped", TENANT_KEY, range(100))


async def redaction(host: Host, file_key: str) -> None:
    log = Path("node.log").read_text()
    for route, key in (
        ("/v1/config", file_key),
        ("/v1/tenants/initech/sinks", TENANT_KEY),
    ):
        shown = json.dumps(await host.admin("GET", route))
        require('"path": "journals/' in shown, f"{route} hides the path")
        require(key not in shown, f"{route} shows the signing key")
        require(key not in log, "the log shows a signing key")


async def main(binary: Path, config_file: Path) -> None:
    config = tomllib.loads(config_file.read_text())
    key = config["sinks"]["main"]["signing_key"]
    async with testbed() as bed:
        bed.cleanup.enter_context(chdir(bed.directory))
        JOURNALS.mkdir()
        host = Host(await Node.start(bed, binary, config), bed.http)
        await templates_and_filters(host, key)
        await swap_with_ordered_backlog(host)
        await redaction(host, key)
        await host.node.shut_down()
    print("external plugin: templates, filters, check, swap, ordering, redaction: ok")


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2])))
