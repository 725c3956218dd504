"""Usage: admin.py DISPATCHER

Runs the published Python clients against the admin API, the claim gateway and ingest.
"""

import asyncio
import hmac
import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import boto3
from ankusa import (
    AdminClient,
    AdminRejectedError,
    ClaimCheckClient,
    ClaimIntegrityError,
    ClaimNotFoundError,
    RoleNotEnabledError,
    RouteNotFoundError,
    RoutesClient,
    SourceConflictError,
    SourceInvalidError,
    SourceNotFoundError,
    SourcesClient,
    SourceSpec,
    decode_message,
    idempotency_key,
)
from scenarios.harness.checks import wait_until
from scenarios.harness.destination import sqs_sink
from scenarios.harness.node import Config, Node
from scenarios.harness.servers import start_sqs
from scenarios.harness.testbed import HOST, testbed

Error = TypeVar("Error", bound=Exception)
UNVERIFIED = {"type": "none"}


def raises(kind: type[Error], call: Callable[[], object]) -> Error:
    try:
        call()
    except kind as error:
        return error
    raise AssertionError(f"no {kind.__name__}")


def signed(secret: bytes, body: bytes) -> dict[str, str]:
    signature = hmac.digest(secret, body, "sha256").hex()
    return {"x-hub-signature-256": f"sha256={signature}"}


async def check_capture_and_claims(node: Node, claims: str, queue: str) -> None:
    """A signed hook is accepted once, and its message's claim redeems the body."""
    body = b"y" * 5_000
    headers = signed(b"github-demo", body) | {"x-github-delivery": "d-1"}
    first, again = [await node.ingest("github", body, headers) for _ in range(2)]
    assert first["id"] == again["id"] and again["duplicate"] is True, again

    sqs = boto3.client(
        "sqs",
        endpoint_url=queue.rsplit("/", 2)[0],
        region_name="us-east-1",
        aws_access_key_id="test",
        aws_secret_access_key="test",
    )
    received = sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=20)
    message = received["Messages"][0]["Body"]
    assert idempotency_key(decode_message(message)) == "default:github:d-1"
    ref, sha256 = (json.loads(message)[key] for key in ("claim", "sha256"))
    client = ClaimCheckClient(claims)
    assert client.health()["status"] == "ok"
    assert client.redeem(ref, sha256) == body
    missing = "urn:ankusa:claim:v1:acme:00000000000000000000000000"
    assert (
        raises(ClaimNotFoundError, lambda: client.redeem(missing, sha256)).retryable
        is False
    )
    assert (
        raises(ClaimIntegrityError, lambda: client.redeem(ref, "0" * 64)).retryable
        is False
    )


async def check_admin(node: Node) -> None:
    for _ in range(10):
        await node.ingest("demo", b"x", {"x-note": "z" * 2_000})
    admin, sources = AdminClient(node.admin_url), SourcesClient(node.admin_url)
    await node.wait_for("/v1/dlq", lambda page: page["total"] >= 10)

    assert admin.health()["status"] == "ok"
    assert "ankusa_ingest_requests_total" in admin.metrics()
    assert "narrow" in admin.config()["sinks"]
    page = admin.list_dead_letters({"source_id": "demo", "since": 0, "limit": 4})
    assert (page["total"], len(page["entries"])) == (10, 4), page
    job = admin.create_replay({"kind": "dlq", "source_id": "demo", "rate": 1})
    assert (
        admin.create_replay({"kind": "dlq", "source_id": "demo", "rate": 1})["id"]
        == job["id"]
    )
    assert admin.get_replay(job["id"])["kind"] == "dlq"
    assert job["id"] in [replay["id"] for replay in admin.list_replays()["replays"]]
    assert admin.update_replay(job["id"], {"state": "paused"})["state"] == "paused"

    log = [{"type": "log"}]
    github = {"type": "github", "secret": "s3"}
    assert sources.server_version()
    plain = SourceSpec(sinks=log, verify=UNVERIFIED)
    made = sources.create_source("acme", "billing", plain)
    assert made.ingest_path == "/webhooks/acme.billing"
    assert (await node.ingest("acme.billing", b"{}"))["status"] == "accepted"
    assert sources.get_source("acme", "billing").source_id == "acme.billing"
    assert [source.name for source in sources.list_sources("acme")] == ["billing"]
    changed = sources.update_source(
        "acme", "billing", SourceSpec(sinks=log, verify=github)
    )
    assert changed.verify["secret"] == "[REDACTED]"
    # Without another source, the tenant would be removed, and its name would stay taken.
    sources.create_source("acme", "twice", plain)
    sources.delete_source("acme", "billing")

    refused = raises(AdminRejectedError, lambda: admin.get_replay("nope"))
    assert refused.code == "replay_not_found"
    refused = raises(AdminRejectedError, lambda: admin.create_replay({"kind": "x"}))
    assert refused.code == "invalid_filter"
    missing = raises(SourceNotFoundError, lambda: sources.get_source("acme", "billing"))
    assert missing.body["error"] == "source_not_found"
    nobody = SourceSpec(sinks=[], verify=UNVERIFIED)
    assert raises(
        SourceInvalidError, lambda: sources.create_source("acme", "bad", nobody)
    ).message
    again = partial(sources.create_source, "acme", "twice", plain)
    assert raises(SourceConflictError, again).status == 409


async def check_quarantine(node: Node) -> None:
    admin, sources = AdminClient(node.admin_url), SourcesClient(node.admin_url)

    def spec(secret: str) -> SourceSpec:
        return SourceSpec(
            [{"type": "log"}], {"type": "github", "secret": secret}, "quarantine"
        )

    assert admin.list_quarantined()["entries"] == []
    sources.create_source("acme", "held", spec("wrong"))
    await node.ingest("acme.held", b"{}", signed(b"right", b"{}"))
    (entry,) = admin.list_quarantined({"limit": 10})["entries"]
    assert (entry["source_id"], entry["reason"]) == ("acme.held", "no_match")
    sources.update_source("acme", "held", spec("right"))
    job = admin.create_replay({"kind": "quarantine", "source_id": "acme.held"})
    await wait_until(lambda: admin.get_replay(job["id"])["delivered"], "the replay")
    assert admin.list_quarantined()["entries"] == []


async def check_differences(node: Node) -> None:
    """The differences from Ankusa that docs/admin-api.md lists."""
    admin, sources = AdminClient(node.admin_url), SourcesClient(node.admin_url)
    raises(RoleNotEnabledError, lambda: admin.create_replay({"kind": "archive"}))
    raises(RouteNotFoundError, RoutesClient(node.admin_url).list_routes)
    url = f"{node.ingest_url}/unused"
    http: Config = {"type": "http", "url": url, "allow_private": True}
    accepted = http | {"allow_unsigned": True, "ordered": True}
    sources.create_source("acme", "http", SourceSpec([accepted], UNVERIFIED))
    for sink in [http | {"method": "put"}, {"type": "rabbitmq"}]:
        raises(
            SourceInvalidError,
            partial(
                sources.create_source, "acme", "bad", SourceSpec([sink], UNVERIFIED)
            ),
        )


async def main(dispatcher: Path) -> None:
    async with testbed(dispatcher) as bed:
        queue = sqs_sink(await start_sqs(bed, "hooks"), "hooks")
        claims_port = bed.reserve_port()
        github = {
            "verify": {"type": "github", "secret": "github-demo"},
            "dedupe": "github",
            "sinks": ["main"],
        }
        config = {
            "store": {"url": f"sqlite:{bed.directory}/hooks.db"},
            "claim_check": {
                "url": f"file://{bed.directory}/claims",
                "port": claims_port,
                "auth": {"mode": "none"},
            },
            "sources": {
                "demo": {"verify": UNVERIFIED, "sinks": ["narrow"]},
                "github": github,
            },
            "sinks": {
                # Too small for the messages of this check, which become dead letters.
                "narrow": queue | {"max_message_bytes": 1024},
                "main": queue | {"inline_max_bytes": 1024},
            },
        }
        node = await Node.start(bed, config)
        claims = f"http://{HOST}:{claims_port}"
        await check_capture_and_claims(node, claims, queue["queue_url"])
        for check in (check_admin, check_quarantine, check_differences):
            await check(node)
    print("admin API, claims and capture: the published clients got what they expect")


asyncio.run(main(Path(sys.argv[1]).resolve()))
