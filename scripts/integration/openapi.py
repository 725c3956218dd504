"""Tests the admin API against its OpenAPI document with schemathesis: openapi.py DISPATCHER

The store is SQLite, or the empty PostgreSQL database that --store names.
"""

import argparse
import json
import re
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

TOKEN = "token-of-the-openapi-test"
CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "ignored_auth",
]
CONFIG = """
http = {{ ip = "127.0.0.1", port = 0 }}
admin = {{ port = 0, auth.tokens = [{{ id = "test", token = "{token}" }}] }}
store.url = "{store}"
dispatch.retry.base_ms = 300000

[sources.shop]
event_type = {{ json = "type" }}
sinks = [
    {{ name = "main", filter = {{ event_type = "delivered" }} }},
    {{ name = "rejecting", filter = {{ event_type = "dead" }} }},
    {{ name = "failing", filter = {{ event_type = "blocked" }} }},
]

[sources.signed]
verify = {{ type = "github", secret = "secret" }}
on_verify_failure = "quarantine"
sinks = ["main"]

[sinks]
main = {{ kind = "http", allow_private = true, url = "{mock}/200" }}
rejecting = {{ kind = "http", allow_private = true, url = "{mock}/400" }}
failing = {{ kind = "http", allow_private = true, url = "{mock}/500", ordered = true }}
"""


class Mock(BaseHTTPRequestHandler):
    """Responds with the status that the path names."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(int(self.path.strip("/")))
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


@dataclass
class Service:
    ingest: str
    admin: str

    def api(self, method: str, path: str, body: object = None) -> Any:
        return call(method, f"{self.admin}/v1/{path}", body)


def call(method: str, url: str, body: object) -> Any:
    data = None if body is None else json.dumps(body).encode()
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    request = urllib.request.Request(url, data, headers, method=method)
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(request, timeout=30) as response:
        return json.load(response)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


@contextmanager
def serve(dispatcher: Path, folder: Path) -> Iterator[Service]:
    log = folder / "dispatcher.log"
    with log.open("w") as output:
        process = subprocess.Popen(
            [dispatcher, "serve", "--config", "dispatcher.toml"],
            cwd=folder,
            # No credentials, proxies or collectors of the caller.
            env={"AWS_EC2_METADATA_DISABLED": "true"},
            stderr=output,
        )
    try:
        wait_for(
            "startup",
            lambda: "\nstore " in log.read_text() or process.poll() is not None,
        )
        assert process.poll() is None, log.read_text()
        banner = r"^(?:hooks +POST|page) +(http://[\d.:]+)"
        yield Service(*re.findall(banner, log.read_text(), re.MULTILINE))
        assert "panicked" not in log.read_text(), log.read_text()
    finally:
        process.kill()
        process.wait()


def seed(service: Service) -> dict[str, str]:
    """Creates every kind of record. Returns the id of one for each collection in a path."""
    for event in ["delivered", "filtered", "blocked", "blocked", "dead"]:
        hook = call("POST", f"{service.ingest}/webhooks/shop", {"type": event})
    call("POST", f"{service.ingest}/webhooks/signed", {})
    wait_for("a dead letter", lambda: service.api("GET", "dlq")["entries"])
    wait_for("a blocked key", lambda: service.api("GET", "blocked-keys")["entries"])
    sinks = [{"name": "out", "kind": "log"}]
    service.api("PUT", "tenants/acme/sinks", {"sinks": sinks})
    service.api("PUT", "tenants/deleted/sinks", {"sinks": sinks})
    service.api("POST", "tenants/acme/sources", {"name": "seeded", "sinks": sinks})
    # A replay to a paused sink stays unfinished.
    service.api("POST", "sinks/rejecting/pause")
    return {
        "hooks": hook["id"],
        "quarantine": service.api("GET", "quarantine")["entries"][0]["id"],
        "replays": service.api("POST", "replays", {"kind": "dlq"})["id"],
        "sinks": "failing",
        "sources": "seeded",
        "tenants": "acme",
    }


def run_schemathesis(service: Service, folder: Path, mock: str, examples: int) -> None:
    environment = {
        "SCHEMATHESIS_HOOKS": "openapi_hooks",
        "PYTHONPATH": str(Path(__file__).resolve().parent),
        "PYTHONHASHSEED": "0",
        "PYTHONDONTWRITEBYTECODE": "1",
        "MOCK_URL": f"{mock}/200",
        "SEEDED_IDS": json.dumps(seed(service)),
    }
    command = [
        str(Path(sys.executable).with_name("schemathesis")),
        "run",
        f"{service.admin}/openapi.json",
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
        selected = [*command, f"--include-method-regex={methods}"]
        subprocess.run(selected, cwd=folder, env=environment, check=True, timeout=600)
        for sink in service.api("GET", "sinks")["sinks"]:
            assert (
                sink["kind"] in (None, "log")
                or mock.removeprefix("http://") in sink["to"]
            ), sink


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("dispatcher", type=Path)
    parser.add_argument("--store", default="sqlite:hooks.db")
    parser.add_argument(
        "--examples", type=int, default=20, help="random cases per operation"
    )
    args = parser.parse_args()
    dispatcher = args.dispatcher.resolve()
    if args.store.startswith("postgres"):
        subprocess.run([dispatcher, "schema", "--url", args.store], check=True)

    server = ThreadingHTTPServer(("127.0.0.1", 0), Mock)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    mock = f"http://127.0.0.1:{server.server_port}"
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        config = CONFIG.format(token=TOKEN, store=args.store, mock=mock)
        (folder / "dispatcher.toml").write_text(config)
        with serve(dispatcher, folder) as service:
            run_schemathesis(service, folder, mock, args.examples)


if __name__ == "__main__":
    main()
