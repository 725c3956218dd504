"""The clients that are published for the service's APIs, against `dispatcher serve`: admin.py DISPATCHER"""

import hashlib
import hmac
import json
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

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

CONFIG = """
[http]
ip = "127.0.0.1"
port = 0
[admin]
port = 0
[sources.demo]
sinks = ["narrow"]
# Takes no message of the size that is sent here.
[sinks.narrow]
kind = "sqs"
queue_url = "{queue}"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test"
max_message_bytes = 1024
[claim_check]
url = "file://{folder}/claims"
port = 0
[sources.github]
verify = { type = "github", secret = "github-demo" }
dedupe = "github"
sinks = ["main"]
[sinks.main]
kind = "sqs"
queue_url = "{queue}"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test"
inline_max_bytes = 1024
"""
KEYS = {"region_name": "us-east-1", "aws_access_key_id": "test", "aws_secret_access_key": "test"}


def raises(kind, call):
    try:
        call()
    except kind as error:
        return error
    raise AssertionError(f"no {kind.__name__}")


def post(url, body, headers={}):
    request = urllib.request.Request(url, body.encode(), {"content-type": "text/plain"} | headers)
    with urllib.request.urlopen(request) as answer:
        return json.load(answer)


def check_capture_and_claims(hooks, claims, queue):
    """A signed hook is accepted once, and its body redeemed by what its message says."""
    body = "y" * 5_000
    signature = hmac.new(b"github-demo", body.encode(), hashlib.sha256).hexdigest()
    headers = {"x-hub-signature-256": f"sha256={signature}", "x-github-delivery": "d-1"}
    first, again = (post(hooks.replace("{source}", "github"), body, headers) for _ in "12")
    assert first["id"] == again["id"] and again["duplicate"] is True, again

    sqs = boto3.client("sqs", endpoint_url=queue.rsplit("/", 2)[0], **KEYS)
    message = sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=20)["Messages"][0]["Body"]
    assert idempotency_key(decode_message(message)) == "default:github:d-1"
    ref, sha256 = (json.loads(message)[key] for key in ("claim", "sha256"))
    client = ClaimCheckClient(claims)
    assert client.health()["status"] == "ok"
    assert client.redeem(ref, sha256) == body.encode()
    missing = "urn:ankusa:claim:v1:acme:00000000000000000000000000"
    assert raises(ClaimNotFoundError, lambda: client.redeem(missing, sha256)).retryable is False
    assert raises(ClaimIntegrityError, lambda: client.redeem(ref, "0" * 64)).retryable is False


def check(hooks, base):
    for _ in range(10):
        post(hooks.replace("{source}", "demo"), "x", {"x-note": "z" * 2_000})
    admin, sources = AdminClient(base), SourcesClient(base)
    while admin.list_dead_letters()["total"] < 10:
        time.sleep(0.01)

    assert admin.health()["status"] == "ok"
    assert "ankusa_ingest_requests_total" in admin.metrics()
    assert "narrow" in admin.config()["sinks"]
    page = admin.list_dead_letters({"source_id": "demo", "since": 0, "limit": 4})
    assert (page["total"], len(page["entries"])) == (10, 4), page
    job = admin.create_replay({"kind": "dlq", "source_id": "demo", "rate": 1})
    assert admin.create_replay({"kind": "dlq", "source_id": "demo", "rate": 1})["id"] == job["id"]
    assert admin.get_replay(job["id"])["kind"] == "dlq"
    assert job["id"] in [replay["id"] for replay in admin.list_replays()["replays"]]
    assert admin.update_replay(job["id"], {"state": "paused"})["state"] == "paused"

    log = [{"type": "log"}]
    github = {"type": "github", "secret": "s3"}
    assert sources.server_version()
    made = sources.create_source("acme", "billing", SourceSpec(sinks=log))
    assert made.ingest_path == "/webhooks/acme.billing"
    assert post(hooks.replace("{source}", "acme.billing"), "{}")["status"] == "accepted"
    assert sources.get_source("acme", "billing").source_id == "acme.billing"
    assert [source.name for source in sources.list_sources("acme")] == ["billing"]
    changed = sources.update_source("acme", "billing", SourceSpec(sinks=log, verify=github))
    assert changed.verify["secret"] == "[REDACTED]"
    assert sources.delete_source("acme", "billing") is None

    refused = raises(AdminRejectedError, lambda: admin.get_replay("nope"))
    assert refused.code == "replay_not_found"
    refused = raises(AdminRejectedError, lambda: admin.create_replay({"kind": "x"}))
    assert refused.code == "invalid_filter"
    refused = raises(SourceNotFoundError, lambda: sources.get_source("acme", "gone"))
    assert refused.body == {"error": "source_not_found"}
    nobody = SourceSpec(sinks=[])
    assert raises(SourceInvalidError, lambda: sources.create_source("acme", "bad", nobody)).message
    sources.create_source("acme", "twice", SourceSpec(sinks=log))
    again = lambda: sources.create_source("acme", "twice", SourceSpec(sinks=log))
    assert raises(SourceConflictError, again).status == 409


def check_quarantine(hooks, base):
    admin, sources = AdminClient(base), SourcesClient(base)

    def spec(secret):
        return SourceSpec([{"type": "log"}], {"type": "github", "secret": secret}, "quarantine")

    assert admin.list_quarantined()["entries"] == []
    sources.create_source("acme", "held", spec("wrong"))
    signature = hmac.new(b"right", b"{}", hashlib.sha256).hexdigest()
    post(hooks.replace("{source}", "acme.held"), "{}", {"x-hub-signature-256": f"sha256={signature}"})
    (entry,) = admin.list_quarantined({"limit": 10})["entries"]
    assert (entry["source_id"], entry["reason"]) == ("acme.held", "no_match")
    sources.update_source("acme", "held", spec("right"))
    job = admin.create_replay({"kind": "quarantine", "source_id": "acme.held"})
    while admin.get_replay(job["id"])["delivered"] < 1:
        time.sleep(0.05)
    assert admin.list_quarantined()["entries"] == []


def check_differences(hooks, base):
    """The differences from Ankusa that docs/admin-api.md lists."""
    admin, sources = AdminClient(base), SourcesClient(base)
    raises(RoleNotEnabledError, lambda: admin.create_replay({"kind": "archive"}))
    raises(RouteNotFoundError, RoutesClient(base).list_routes)
    http = {"type": "http", "url": hooks.replace("{source}", "unused"), "allow_private": True}
    accepted = http | {"allow_unsigned": True, "ordered": True}
    sources.create_source("acme", "http", SourceSpec([accepted]))
    for sink in [http | {"method": "put"}, {"type": "rabbitmq"}]:
        raises(SourceInvalidError, lambda: sources.create_source("acme", "bad", SourceSpec([sink])))


def main(dispatcher):
    # Ends this where something never answers.
    signal.alarm(120)
    with tempfile.TemporaryDirectory() as folder:
        run = lambda *arguments: subprocess.Popen(
            [dispatcher, *arguments],
            cwd=folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        sqs = run("sqs", "--addr", "127.0.0.1:0", "--queue", "hooks")
        started = [sqs]
        try:
            queue = next(word for word in sqs.stdout.readline().split() if word.startswith("http"))
            queue += "/000000000000/hooks"
            config = CONFIG.replace("{folder}", folder).replace("{queue}", queue)
            Path(folder, "dispatcher.toml").write_text(config)
            serve = run("serve", "--config", "dispatcher.toml")
            started.append(serve)
            told = dict(serve.stdout.readline().split(maxsplit=1) for _ in range(4))
            hooks = told["hooks"].split()[1]
            check_capture_and_claims(hooks, told["claims"].strip(), queue)
            for part in (check, check_quarantine, check_differences):
                part(hooks, told["page"].strip())
        finally:
            for process in started:
                process.kill()
                process.wait()
    print("admin API, claims and capture: the published clients got what they expect")


main(*sys.argv[1:])
