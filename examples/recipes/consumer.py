"""Consumes hooks from SQS, and applies each one to PostgreSQL once.

Environment: QUEUE_URL, DATABASE_URL, CLAIMS_URL (the claim gateway), CLAIMS_TOKEN,
and the AWS SDK's region and credentials.
"""

import base64
import gzip
import hashlib
import io
import json
import logging
import os
import urllib.request
from typing import Any

import boto3
import psycopg

QUEUE_URL = os.environ["QUEUE_URL"]
DATABASE_URL = os.environ["DATABASE_URL"]
CLAIMS_URL = os.environ["CLAIMS_URL"]
CLAIMS_TOKEN = os.environ["CLAIMS_TOKEN"]
GZIP_MAGIC = b"\x1f\x8b"
MAX_DECOMPRESSED_BYTES = 25_000_000

log = logging.getLogger(__name__)


def apply(db: psycopg.Connection, event: dict[str, Any]) -> None:
    """Replace this with your own logic. An exception causes a retry."""
    invoice = event["data"]["object"]
    updated = db.execute(
        "UPDATE customers SET paid = paid + %s WHERE id = %s",
        [invoice["amount_paid"], invoice["customer"]],
    )
    if updated.rowcount == 0:
        raise LookupError("unknown customer")


def read_body(hook: dict[str, Any]) -> bytes:
    if "claim" in hook:
        tenant, claim_id = hook["claim"].split(":")[4:6]
        request = urllib.request.Request(
            f"{CLAIMS_URL}/v1/claims/{tenant}/{claim_id}",
            headers={"Authorization": f"Bearer {CLAIMS_TOKEN}"},
        )
        with urllib.request.urlopen(request, timeout=20) as response:
            body: bytes = response.read()
    else:
        body = base64.b64decode(hook["body_base64"])
    if hashlib.sha256(body).hexdigest() != hook["sha256"]:
        raise ValueError("the body does not match its digest")
    return body


def decompress(body: bytes) -> bytes:
    if not body.startswith(GZIP_MAGIC):
        return body
    with gzip.open(io.BytesIO(body)) as file:
        body = file.read(MAX_DECOMPRESSED_BYTES + 1)
    if len(body) > MAX_DECOMPRESSED_BYTES:
        raise ValueError("the decompressed body is too large")
    return body


def handle(hook: dict[str, Any]) -> None:
    if hook.get("v") != 1:
        raise ValueError("not a hook message of version 1")
    # It is null for your own hooks, from `dispatcher send` or `dispatch.enqueue`.
    verification = hook["verification"]
    if verification and verification["flagged"]:
        # Anyone can send such a hook, and retrying it would block its FIFO group.
        log.warning("discarded hook %s, which failed verification", hook["id"])
        return
    if not hook.get("event_type"):
        # A message at the size limit omits it, and may be one that must be handled.
        raise ValueError("the hook has no event type")
    if hook["event_type"] != "invoice.paid":
        return
    if verification is not None and verification["status"] != "ok":
        raise ValueError("the hook was not verified")
    event = json.loads(decompress(read_body(hook)))
    # Each tenant can have its own copy of an event.
    key = f"{hook.get('tenant_id') or 'default'}/{hook['idempotency_key']}"
    # One transaction: the key is stored if and only if the hook is applied.
    with psycopg.connect(DATABASE_URL) as db:
        inserted = db.execute(
            "INSERT INTO handled_hooks (idempotency_key) VALUES (%s) ON CONFLICT DO NOTHING",
            [key],
        )
        if inserted.rowcount == 1:
            apply(db, event)


def main() -> None:
    sqs = boto3.client("sqs")
    while True:
        # One message at a time, so that none overtakes a failed one of its FIFO group.
        received = sqs.receive_message(QueueUrl=QUEUE_URL, WaitTimeSeconds=20)
        for message in received.get("Messages", []):
            try:
                handle(json.loads(message["Body"]))
                sqs.delete_message(
                    QueueUrl=QUEUE_URL, ReceiptHandle=message["ReceiptHandle"]
                )
            except Exception:
                # SQS delivers the message again after its visibility timeout.
                log.exception("message %s failed", message["MessageId"])


if __name__ == "__main__":
    main()
