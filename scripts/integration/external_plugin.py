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
from pathlib import Path

from scenarios.harness.checks import poll, require
from scenarios.harness.node import Node
from scenarios.harness.testbed import testbed

JOURNALS = Path("journals")
TENANT_KEY = "key-of-one-tenant-7f2c9d41"


async def send(node: Node, tenant: str, event_type: str, numbers: range) -> None:
    for number in numbers:
        event = {"type": event_type, "number": number}
        await node.ingest(f"{tenant}/billing", json.dumps(event).encode())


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


async def templates_and_filters(node: Node, key: str) -> None:
    for tenant, numbers in ("acme", range(5)), ("globex", range(5, 10)):
        (JOURNALS / tenant).touch()
        await send(node, tenant, "customer.created", range(100, 103))
        await send(node, tenant, "invoice.paid", numbers)
    await expect_journal("acme", key, range(5))
    await expect_journal("globex", key, range(5, 10))


async def swap_with_ordered_backlog(node: Node) -> None:
    # Writes to a directory fail, so the first hook is retried and blocks the others.
    (JOURNALS / "initech").mkdir()
    await send(node, "initech", "invoice.paid", range(50))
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
        preview = await node.api("PUT", f"{route}?dry_run=true", {"sinks": [sink]})
        require(preview["checks"][0]["status"] == status, f"dry run: {preview}")
    await node.api("PUT", route, {"sinks": [sink]})
    await send(node, "initech", "invoice.paid", range(50, 100))
    await expect_journal("swapped", TENANT_KEY, range(100))


async def redaction(node: Node, file_key: str) -> None:
    log = Path("node.log").read_text()
    for route, key in (
        ("/v1/config", file_key),
        ("/v1/tenants/initech/sinks", TENANT_KEY),
    ):
        shown = json.dumps(await node.api("GET", route))
        require('"path": "journals/' in shown, f"{route} hides the path")
        require(key not in shown, f"{route} shows the signing key")
        require(key not in log, "the log shows a signing key")


async def main(binary: Path, config_file: Path) -> None:
    config = tomllib.loads(config_file.read_text())
    key = config["sinks"]["main"]["signing_key"]
    async with testbed(binary) as bed:
        bed.cleanup.enter_context(chdir(bed.directory))
        JOURNALS.mkdir()
        node = await Node.start(bed, config)
        await templates_and_filters(node, key)
        await swap_with_ordered_backlog(node)
        await redaction(node, key)
        await node.shut_down()
    print("external plugin: templates, filters, check, swap, ordering, redaction: ok")


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2])))
