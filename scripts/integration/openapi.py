"""Tests the admin API against its OpenAPI document with schemathesis.

Fails on a server error, a response that the document does not describe, or a panic.
"""

import argparse
import asyncio
import json
import subprocess
import sys
from pathlib import Path

from scenarios.harness.checks import require
from scenarios.harness.destination import Destination, Fault, Reply, SinkKind
from scenarios.harness.ledger import Address
from scenarios.harness.node import Config, Node
from scenarios.harness.options import add_size, add_store, executable
from scenarios.harness.store import StoreKind, create_store
from scenarios.harness.testbed import Testbed, testbed

TOKEN = "token-of-the-openapi-test"
CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "ignored_auth",
]


def configuration(store_url: str, mock: Destination) -> Config:
    """Each event type of `shop` goes to the sink that gives it that state."""
    events = {"main": "delivered", "rejecting": "dead", "failing": "blocked"}
    sinks = {name: mock.sink(SinkKind.HTTP, Address(sink=name)) for name in events}
    sinks["failing"]["ordered"] = True
    mock.faults += [
        Fault(Reply.REJECT, lambda message: message.address.sink == "rejecting"),
        Fault(Reply.FAIL, lambda message: message.address.sink == "failing"),
    ]
    routes = [{"name": name, "filter": {"event_type": events[name]}} for name in events]
    signed = {
        "verify": {"type": "github", "secret": "secret"},
        "on_verify_failure": "quarantine",
        "sinks": ["main"],
    }
    return {
        "admin": {"auth": {"tokens": [{"id": "test", "token": TOKEN}]}},
        "store": {"url": store_url},
        "dispatch": {"retry": {"base_ms": 300_000}},
        "sources": {
            "shop": {
                "verify": {"type": "none"},
                "event_type": {"json": "type"},
                "sinks": routes,
            },
            "signed": signed,
        },
        "sinks": sinks,
    }


async def seed(node: Node) -> dict[str, str]:
    """Creates every kind of record. Returns the id of one for each collection in a path."""
    for event in ["delivered", "filtered", "blocked", "blocked", "dead"]:
        hook = await node.ingest("shop", json.dumps({"type": event}).encode())
    await node.ingest("signed", b"{}")
    for path in ["/v1/dlq", "/v1/blocked-keys"]:
        await node.wait_for(path, lambda page: page["entries"])
    sink = {"name": "out", "kind": "log"}
    await node.put_sinks("acme", sink)
    await node.put_sinks("deleted", sink)
    source = {"name": "seeded", "verify": {"type": "none"}, "sinks": [sink]}
    await node.request("POST", "/v1/tenants/acme/sources", source)
    # A replay to a paused sink stays unfinished.
    await node.post("/v1/sinks/rejecting/pause")
    return {
        "hooks": hook["id"],
        "quarantine": (await node.api("GET", "/v1/quarantine"))["entries"][0]["id"],
        "replays": (await node.api("POST", "/v1/replays", {"kind": "dlq"}))["id"],
        "sinks": "failing",
        "sources": "seeded",
        "tenants": "acme",
    }


async def run_schemathesis(
    bed: Testbed, node: Node, mock: Destination, examples: int
) -> None:
    environment = {
        "SCHEMATHESIS_HOOKS": "openapi_hooks",
        "PYTHONPATH": str(Path(__file__).resolve().parent),
        "PYTHONHASHSEED": "0",
        "PYTHONDONTWRITEBYTECODE": "1",
        "MOCK_URL": mock.sink(SinkKind.HTTP)["url"],
        "SEEDED_IDS": json.dumps(await seed(node)),
    }
    command = [
        str(Path(sys.executable).with_name("schemathesis")),
        "run",
        f"{node.admin_url}/openapi.json",
        f"--header=Authorization: Bearer {TOKEN}",
        f"--checks={','.join(CHECKS)}",
        f"--max-examples={examples}",
        "--phases=examples,coverage,fuzzing",
        "--generation-deterministic",
        "--suppress-health-check=all",
        "--request-timeout=60",
    ]
    # Deletions run last, so that the other operations find the seeded data.
    for methods in ["GET", "POST|PUT|PATCH", "DELETE"]:
        await asyncio.to_thread(
            subprocess.run,
            [*command, f"--include-method-regex={methods}"],
            cwd=bed.directory,
            env=environment,
            check=True,
            timeout=600,
        )
        for sink in (await node.api("GET", "/v1/sinks"))["sinks"]:
            is_local = sink["kind"] in (None, "log")
            is_confined = is_local or mock.url.removeprefix("http://") in sink["to"]
            require(is_confined, f"generated input chose a destination: {sink}")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dispatcher", type=executable)
    add_store(parser, *StoreKind)
    add_size(parser, "--examples", 20, "random cases per operation")
    args = parser.parse_args()
    async with testbed(args.dispatcher) as bed:
        mock, store = await Destination.start(bed), await create_store(bed, args.store)
        node = await Node.start(bed, configuration(store.url, mock))
        node.admin_headers["authorization"] = f"Bearer {TOKEN}"
        await run_schemathesis(bed, node, mock, args.examples)
        require("panicked" not in node.log.read_text(), "the node panicked")


if __name__ == "__main__":
    asyncio.run(main())
