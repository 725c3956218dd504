#!/usr/bin/env python3
"""Write a store fixture for the compatibility tests with a given dispatcher binary.

The store is PostgreSQL if POSTGRES_URL is set, otherwise SQLite. The fixture is named
after its schema version. See docs/compatibility.md.
"""

import argparse
import base64
import hmac
import json
import os
import re
import select
import shutil
import socket
import sqlite3
import subprocess
import tempfile
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

STORES = Path(__file__).parent.parent / "examples/dispatcher/tests/compat/stores"
TOKEN = "fixture-token"
SECRETS_KEY = "01" * 32
# Moving the expiry of dedupe keys and quarantined requests to 2200 is the only edit
# that remains in a fixture.
EXTEND_EXPIRY = "UPDATE {table} SET expires = 7258118400000"
# Twice as many as the dedupe index holds in memory.
ADD_EXPIRED_KEYS = """
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4096)
INSERT INTO dedupe_keys SELECT 1000 + i, '', '', i, zeroblob(16), 0 FROM n
"""
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))

CONFIG = """\
http = { ip = "127.0.0.1", port = 0 }
admin = { port = 0 }
store = { url = "${STORE_URL}", keep = "18000d" }
claim_check = { url = "${CLAIMS_URL}", port = 0 }
dispatch = { retry = { base_ms = 300000 } }

[sources.shop]
dedupe = { header = "X-Event-Id" }
sinks = ["main"]
"""
# For the releases that store tenants. The tests release with the right SIGNING_SECRET.
TENANT_CONFIG = """
[rate_limits]
default = { max_backlog_bytes = 1000000 }

[sources.signed]
provider = "github"
secret = "${SIGNING_SECRET}"
on_verify_failure = "quarantine"
sinks = ["main"]

[sources.filtered]
event_type = { json = "type" }
sinks = [{ name = "main", filter = { event_type = "wanted" } }]
"""
SINK = """
[tenants.{name}]
sinks = ["{name}"]

[sinks.{name}]
kind = "sqs"
queue_url = "${{{endpoint}}}/000000000000/{name}"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test"
inline_max_bytes = 64
"""


@dataclass
class Hook:
    """A stored hook, as the tests expect to find it."""

    id: str
    path: str
    dedupe_key: str
    body_base64: str
    sink: str
    state: str


@dataclass
class Service:
    """A running `dispatcher serve`."""

    ingest_url: str
    admin_url: str

    def api(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        return request(method, self.admin_url + path, data, {})

    def post(self, path: str, key: str, body: bytes, sink: str, state: str) -> Hook:
        headers = {
            "Authorization": f"Bearer {TOKEN}",
            "Content-Type": "application/octet-stream",
            "X-Event-Id": key,
        }
        hook_id = request("POST", self.ingest_url + path, body, headers)["id"]
        return Hook(hook_id, path, key, base64.b64encode(body).decode(), sink, state)

    def wait_for(self, path: str, condition: Callable[[Any], bool]) -> None:
        for _ in range(300):
            if condition(response := self.api("GET", path)):
                return
            select.select([], [], [], 0.1)  # time.sleep fails under faketime.
        raise SystemExit(f"timed out waiting for {path}: {response}")

    def wait_for_attempt(self, hook: Hook) -> None:
        self.wait_for(
            f"/v1/hooks/{hook.id}",
            lambda stored: all(each["attempts"] for each in stored["deliveries"]),
        )


def request(method: str, url: str, data: bytes | None, headers: dict[str, str]) -> Any:
    prepared = urllib.request.Request(url, data, headers, method=method)
    with HTTP.open(prepared, timeout=30) as response:
        return json.load(response)


def run(*command: str) -> str:
    return subprocess.check_output(command, text=True)


def psql(url: str, statement: str) -> str:
    return run("psql", "-XqAt", url, "-c", f"SET search_path = dispatch; {statement}")


@contextmanager
def start(command: list[str], last_line: str) -> Iterator[list[str]]:
    """Run a server, and yield the URLs that it prints up to the given line."""
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            output = ""
            for line in process.stdout or ():
                output += line
                if line.startswith(last_line):
                    break
            else:
                raise SystemExit(f"{' '.join(command)} did not start:\n{output}")
            yield re.findall(r"http://127\.0\.0\.1:\d+", output)
        finally:
            process.terminate()
            process.communicate()


def write_config(binary: str, path: Path) -> bool:
    """Use every feature that the binary has. Return whether it stores tenants."""
    config = CONFIG
    for name in ("main", "missing", "paused"):
        config += SINK.format(name=name, endpoint="SQS_URL")
    config += SINK.format(name="down", endpoint="DOWN_SQS_URL")
    ordered = config + "ordered = true\n"
    encrypted = ordered.replace("keep =", f'secrets_key = "{SECRETS_KEY}", keep =')
    check = [binary, "check", "--config", str(path)]
    for candidate in (encrypted + TENANT_CONFIG, ordered, config):
        path.write_text(candidate)
        if subprocess.run(check, capture_output=True, check=False).returncode == 0:
            break
    return TENANT_CONFIG in candidate


def populate(service: Service) -> list[Hook]:
    """Store a hook in every state, an API-managed source, a replay and a pause."""
    source = {
        "name": "managed",
        "verify": {"type": "token", "location": "bearer", "secret": TOKEN},
        "dedupe": {"header": "X-Event-Id"},
        "sinks": [{"type": "configured", "name": "main"}, {"type": "log"}],
    }
    service.api("POST", "/v1/tenants/acme/sources", source)
    service.api("POST", "/v1/sinks/paused/pause")

    def post(sink: str, key: str, body: bytes, state: str) -> Hook:
        return service.post(f"/webhooks/{sink}/shop", key, body, sink, state)

    discarded = post("missing", "discarded", b"discarded", "discarded")
    service.wait_for_attempt(discarded)
    service.api("DELETE", "/v1/dlq?sink=missing")
    attempted = [
        post("main", "delivered", b"delivered", "delivered"),
        post("main", "large", b"large " * 20, "delivered"),
        post("missing", "dead", "dead: Zürich".encode(), "dead"),
        post("down", "retrying", b"retrying", "waiting"),
        service.post("/webhooks/acme.managed", "api", b"api", "main", "delivered"),
    ]
    for hook in attempted:
        service.wait_for_attempt(hook)
    queued = [
        post("down", "behind", b"behind", "waiting"),
        post("paused", "paused", b"\xff\x00paused", "waiting"),
    ]
    replay = service.api("POST", "/v1/replays", {"kind": "dlq"})
    service.wait_for(
        f"/v1/replays/{replay['id']}",
        lambda stored: stored["state"] == "done" and stored["dead"] == 1,
    )
    return [discarded, *attempted, *queued]


def populate_tenant_data(service: Service) -> list[str]:
    """Store a paused tenant, a filtered hook and a quarantined request.

    Return the API paths that show them.
    """
    for name in ("replaced", "out"):
        sinks = [{"name": name, "kind": "log"}]
        service.api("PUT", "/v1/tenants/stored/sinks", {"sinks": sinks})
    service.api("POST", "/v1/tenants/stored/pause")
    url, body = service.ingest_url + "/webhooks", b'{"type":"unwanted"}'
    headers = {"Content-Type": "application/json"}
    filtered = request("POST", f"{url}/filtered", body, headers)
    signature = hmac.digest(TOKEN.encode(), body, "sha256").hex()
    headers["X-Hub-Signature-256"] = f"sha256={signature}"
    request("POST", f"{url}/signed", body, headers)
    return ["/v1/tenants/stored/sinks", f"/v1/hooks/{filtered['id']}", "/v1/quarantine"]


def record(service: Service, hooks: list[Hook], more: list[str]) -> dict[str, Any]:
    """Return the API responses that a restart must not change."""
    # On PostgreSQL, totals lag behind the rows.
    service.wait_for("/v1/dlq", lambda page: page["total"] == len(page["entries"]))
    paths = ["/v1/dlq", "/v1/replays", "/v1/tenants/acme/sources", *more]
    paths += [f"/v1/hooks/{hook.id}" for hook in hooks if hook.sink != "down"]
    responses = {path: service.api("GET", path) for path in paths}
    # The tests' queues have other URLs, so pending deliveries move to them.
    for response in responses.values():
        response.pop("reroutes", None)
    return responses


def enqueue(url: str) -> Hook:
    """Enqueue a hook while no node runs, so that it stays unrouted."""
    hook_id = psql(url, "SELECT enqueue('shop', 'main', 'sql', dedupe_key => 'sql')")
    body = base64.b64encode(b"sql").decode()
    return Hook(hook_id.strip(), "/webhooks/main/shop", "sql", body, "main", "waiting")


def merge_keys(serve: list[str], database: Path) -> None:
    """Make the dispatcher write SQLite's dedupe index to disk."""
    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        if db.execute("PRAGMA user_version").fetchone()[0] < 5:
            return
        db.execute(EXTEND_EXPIRY.format(table="dedupe_keys"))
        db.execute(ADD_EXPIRED_KEYS)
        with start(serve, "store "):
            while db.execute("SELECT 1 FROM dedupe_keys WHERE expires = 0").fetchall():
                select.select([], [], [], 0.1)


def dump_sqlite(database: Path, expiring: list[str], output: Path) -> str:
    """Dump the store, and return the name of its format."""
    with closing(sqlite3.connect(database)) as db:
        for table in expiring:
            db.execute(EXTEND_EXPIRY.format(table=table))
        (version,) = db.execute("PRAGMA user_version").fetchone()
        statements = [*db.iterdump(), f"PRAGMA user_version = {version};\n"]
    output.write_text("\n".join(statements))
    return f"sqlite-{version}"


def dump_postgres(url: str, expiring: list[str], output: Path) -> str:
    """Dump the store, and return the name of its format."""
    for table in expiring:
        psql(url, EXTEND_EXPIRY.format(table=table))
    dump = run("pg_dump", "--inserts", "--no-owner", url)
    # Comments, blank lines, psql's commands, and a setting unknown before version 17.
    noise = r"^(--.*|\\.*|SET transaction_timeout.*|)\n"
    output.write_text(re.sub(noise, "", dump, flags=re.MULTILINE))
    return "postgres-" + psql(url, "SELECT max(version) FROM version").strip()


def write_fixture(binary: str, fixture: Path, database: Path) -> str:
    """Fill the folder `fixture`, and return the name of the store's format."""
    server = os.environ.get("POSTGRES_URL")
    store_url = f"{server}fixture" if server else f"sqlite:{database}"
    if server:
        run("createdb", f"--maintenance-db={server}postgres", "fixture")
        run(binary, "schema", "--url", store_url)

    with ExitStack() as stack:
        sqs = [binary, "sqs", "--addr", "127.0.0.1:0", "--queue", "main"]
        sqs_url = stack.enter_context(start(sqs, "queue "))[0]
        # Bound but not listening: connections are refused.
        down = stack.enter_context(socket.socket())
        down.bind(("127.0.0.1", 0))
        os.environ.update(
            STORE_URL=store_url,
            CLAIMS_URL=(fixture / "claims").as_uri(),
            SIGNING_SECRET="a-wrong-secret",
            SQS_URL=sqs_url,
            DOWN_SQS_URL=f"http://127.0.0.1:{down.getsockname()[1]}",
        )
        config = fixture / "dispatcher.toml"
        stores_tenants = write_config(binary, config)
        serve = [binary, "serve", "--config", str(config)]
        ingest_url, admin_url, *_ = stack.enter_context(start(serve, "store "))
        service = Service(ingest_url, admin_url)
        paths = populate_tenant_data(service) if stores_tenants else []
        hooks = populate(service)
        responses = record(service, hooks, paths)

    if server:
        hooks.append(enqueue(store_url))
    else:
        merge_keys(serve, database)
    expected = {"hooks": [asdict(hook) for hook in hooks], "responses": responses}
    (fixture / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
    expiring = ["repeats", "quarantine"] if stores_tenants else ["repeats"]
    if server:
        return dump_postgres(store_url, expiring, fixture / "store.sql")
    return dump_sqlite(database, expiring, fixture / "store.sql")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the dispatcher that writes the store")
    parser.add_argument(
        "--replace",
        action="store_true",
        help="overwrite the fixture of a format that has not been released",
    )
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        fixture, database = Path(folder, "fixture"), Path(folder, "store.db")
        fixture.mkdir()
        target = STORES / write_fixture(arguments.binary, fixture, database)
        if target.exists():
            if not arguments.replace:
                raise SystemExit(f"{target} exists; use --replace if it is unreleased")
            shutil.rmtree(target)
        shutil.copytree(fixture, target)
    print(target)


if __name__ == "__main__":
    main()
