#!/usr/bin/env -S sh -c 'exec "$(dirname "$0")/python.sh" "$0" "$@"'
"""Write a store fixture for the compatibility tests with a given dispatcher binary.

The store is PostgreSQL if POSTGRES_URL is set, otherwise SQLite. The fixture is named
after its schema version. See examples/dispatcher/src/store/DATA-MODEL.md.
"""

import argparse
import asyncio
import base64
import hmac
import json
import os
import re
import shutil
import sqlite3
import subprocess
import tomllib
from contextlib import closing
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from scenarios.harness.checks import wait_until
from scenarios.harness.node import Node
from scenarios.harness.options import executable
from scenarios.harness.servers import start_sqs
from scenarios.harness.testbed import HOST, Testbed, testbed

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

CONFIG = """\
http = { ip = "127.0.0.1", port = 0 }
admin = { port = 0 }
store = { url = "${STORE_URL}", keep = "18000d" }
claim_check = { url = "${CLAIMS_URL}", port = 0, auth.mode = "none" }
dispatch = { retry = { base_ms = 300000 } }

[sources.shop]
verify.type = "none"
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
verify.type = "none"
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
class StoredHook:
    """A stored hook, as the tests expect to find it."""

    id: str
    path: str
    dedupe_key: str
    body_base64: str
    sink: str
    state: str


async def post(
    node: Node, path: str, key: str, body: bytes, sink: str, state: str
) -> StoredHook:
    headers = {
        "Authorization": f"Bearer {TOKEN}",
        "content-type": "application/octet-stream",
        "X-Event-Id": key,
    }
    receipt = await node.ingest(path, body, headers)
    encoded = base64.b64encode(body).decode()
    return StoredHook(receipt["id"], f"/webhooks/{path}", key, encoded, sink, state)


async def wait_for_attempt(node: Node, hook: StoredHook) -> None:
    await node.wait_for(
        f"/v1/hooks/{hook.id}",
        lambda stored: all(each["attempts"] for each in stored["deliveries"]),
    )


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True)


def psql(url: str, statement: str) -> str:
    return run("psql", "-XqAt", url, "-c", f"SET search_path = dispatch; {statement}")


def write_config(bed: Testbed, path: Path) -> bool:
    """Use every feature that the binary has. Return whether it stores tenants."""
    config = CONFIG
    for name in ("main", "missing", "paused"):
        config += SINK.format(name=name, endpoint="SQS_URL")
    config += SINK.format(name="down", endpoint="DOWN_SQS_URL")
    ordered = config + "ordered = true\n"
    encrypted = ordered.replace("keep =", f'secrets_key = "{SECRETS_KEY}", keep =')
    check = [str(bed.dispatcher), "check", "--config", str(path)]
    for candidate in (encrypted + TENANT_CONFIG, ordered, config):
        path.write_text(candidate)
        result = subprocess.run(
            check, env=bed.node_environment, capture_output=True, check=False
        )
        if result.returncode == 0:
            break
    return TENANT_CONFIG in candidate


async def populate(node: Node) -> list[StoredHook]:
    """Store a hook in every state, an API-managed source, a replay and a pause."""
    source = {
        "name": "managed",
        "verify": {"type": "token", "location": "bearer", "secret": TOKEN},
        "dedupe": {"header": "X-Event-Id"},
        "sinks": [{"type": "configured", "name": "main"}, {"type": "log"}],
    }
    await node.api("POST", "/v1/tenants/acme/sources", source)
    await node.api("POST", "/v1/sinks/paused/pause")

    async def shop(sink: str, key: str, body: bytes, state: str) -> StoredHook:
        return await post(node, f"{sink}/shop", key, body, sink, state)

    discarded = await shop("missing", "discarded", b"discarded", "discarded")
    await wait_for_attempt(node, discarded)
    await node.api("DELETE", "/v1/dlq?sink=missing")
    attempted = [
        await shop("main", "delivered", b"delivered", "delivered"),
        await shop("main", "large", b"large " * 20, "delivered"),
        await shop("missing", "dead", "dead: Zürich".encode(), "dead"),
        await shop("down", "retrying", b"retrying", "waiting"),
        await post(node, "acme.managed", "api", b"api", "main", "delivered"),
    ]
    for hook in attempted:
        await wait_for_attempt(node, hook)
    queued = [
        await shop("down", "behind", b"behind", "waiting"),
        await shop("paused", "paused", b"\xff\x00paused", "waiting"),
        await shop("paused", "compressed", b"compressed " * 200, "waiting"),
    ]
    replay = await node.api("POST", "/v1/replays", {"kind": "dlq"})
    await node.wait_for(
        f"/v1/replays/{replay['id']}",
        lambda stored: stored["state"] == "done" and stored["dead"] == 1,
    )
    return [discarded, *attempted, *queued]


async def populate_tenant_data(node: Node) -> list[str]:
    """Store a paused tenant, a filtered hook and a quarantined request.

    Return the API paths that show them.
    """
    for name in ("replaced", "out"):
        sinks = [{"name": name, "kind": "log"}]
        await node.api("PUT", "/v1/tenants/stored/sinks", {"sinks": sinks})
    await node.api("POST", "/v1/tenants/stored/pause")
    body = b'{"type":"unwanted"}'
    filtered = await node.ingest("filtered", body)
    signature = hmac.digest(TOKEN.encode(), body, "sha256").hex()
    await node.ingest("signed", body, {"X-Hub-Signature-256": f"sha256={signature}"})
    return ["/v1/tenants/stored/sinks", f"/v1/hooks/{filtered['id']}", "/v1/quarantine"]


async def record(
    node: Node, hooks: list[StoredHook], more: list[str]
) -> dict[str, Any]:
    """Return the API responses that a restart must not change."""
    # On PostgreSQL, totals lag behind the rows.
    await node.wait_for("/v1/dlq", lambda page: page["total"] == len(page["entries"]))
    paths = ["/v1/dlq", "/v1/replays", "/v1/tenants/acme/sources", *more]
    paths += [f"/v1/hooks/{hook.id}" for hook in hooks if hook.sink != "down"]
    responses = {path: await node.api("GET", path) for path in paths}
    # The tests' queues have other URLs, so pending deliveries move to them.
    for response in responses.values():
        response.pop("reroutes", None)
    return responses


def enqueue(url: str) -> StoredHook:
    """Enqueue a hook while no node runs, so that it stays unrouted."""
    hook_id = psql(url, "SELECT enqueue('shop', 'main', 'sql', dedupe_key => 'sql')")
    body = base64.b64encode(b"sql").decode()
    return StoredHook(
        hook_id.strip(), "/webhooks/main/shop", "sql", body, "main", "waiting"
    )


async def merge_keys(node: Node, database: Path) -> None:
    """Make the dispatcher write SQLite's dedupe index to disk."""
    with closing(sqlite3.connect(database, isolation_level=None)) as db:
        if db.execute("PRAGMA user_version").fetchone()[0] < 5:
            return
        db.execute(EXTEND_EXPIRY.format(table="dedupe_keys"))
        db.execute(ADD_EXPIRED_KEYS)
        await node.restart()
        expired = "SELECT 1 FROM dedupe_keys WHERE expires = 0"
        await wait_until(lambda: not db.execute(expired).fetchall(), "the merge")
        await node.shut_down()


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


async def write_fixture(bed: Testbed, fixture: Path) -> str:
    """Fill the folder `fixture`, and return the name of the store's format."""
    server, database = os.environ.get("POSTGRES_URL"), bed.directory / "store.db"
    store_url = f"{server}fixture" if server else f"sqlite:{database}"
    if server:
        run("createdb", f"--maintenance-db={server}postgres", "fixture")
        run(bed.dispatcher, "schema", "--url", store_url)

    bed.node_environment.update(
        STORE_URL=store_url,
        CLAIMS_URL=(fixture / "claims").as_uri(),
        SIGNING_SECRET="a-wrong-secret",
        SQS_URL=await start_sqs(bed, "main"),
        # Nothing listens there.
        DOWN_SQS_URL=f"http://{HOST}:{bed.reserve_port()}",
    )
    stores_tenants = write_config(bed, fixture / "dispatcher.toml")
    config = tomllib.loads((fixture / "dispatcher.toml").read_text())
    node = await Node.start(bed, config)
    paths = await populate_tenant_data(node) if stores_tenants else []
    hooks = await populate(node)
    responses = await record(node, hooks, paths)
    await node.shut_down()

    if server:
        hooks.append(enqueue(store_url))
    else:
        await merge_keys(node, database)
    expected = {"hooks": [asdict(hook) for hook in hooks], "responses": responses}
    (fixture / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
    expiring = ["repeats", "quarantine"] if stores_tenants else ["repeats"]
    if server:
        return dump_postgres(store_url, expiring, fixture / "store.sql")
    return dump_sqlite(database, expiring, fixture / "store.sql")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "binary", type=executable, help="the dispatcher that writes the store"
    )
    parser.add_argument(
        "--replace",
        action="store_true",
        help="overwrite the fixture of a format that has not been released",
    )
    arguments = parser.parse_args()
    async with testbed(arguments.binary) as bed:
        fixture = bed.directory / "fixture"
        fixture.mkdir()
        target = STORES / await write_fixture(bed, fixture)
        if target.exists():
            if not arguments.replace:
                raise SystemExit(f"{target} exists; use --replace if it is unreleased")
            shutil.rmtree(target)
        shutil.copytree(fixture, target)
    print(target)


if __name__ == "__main__":
    asyncio.run(main())
