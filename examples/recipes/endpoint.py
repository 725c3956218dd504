"""Receives hooks from the HTTP sink, and applies each one to PostgreSQL once.

Environment: HOOKS_SECRET (the sink's `secret`, with `whsec_`) and DATABASE_URL.
Run it with `flask --app endpoint run`, or in any WSGI server.
"""

import gzip
import io
import json
import os
from typing import Any

import psycopg
from flask import Flask, request
from standardwebhooks.webhooks import Webhook, WebhookVerificationError

DATABASE_URL = os.environ["DATABASE_URL"]
GZIP_MAGIC = b"\x1f\x8b"
MAX_DECOMPRESSED_BYTES = 25_000_000

webhook = Webhook(os.environ["HOOKS_SECRET"])
app = Flask(__name__)
# At least the dispatcher's http.max_body_bytes.
app.config["MAX_CONTENT_LENGTH"] = 25 << 20


def apply(db: psycopg.Connection, event: dict[str, Any]) -> None:
    """Replace this with your own logic. An exception causes a 500 and a retry."""
    invoice = event["data"]["object"]
    updated = db.execute(
        "UPDATE customers SET paid = paid + %s WHERE id = %s",
        [invoice["amount_paid"], invoice["customer"]],
    )
    if updated.rowcount == 0:
        raise LookupError("unknown customer")


def decompress(body: bytes) -> bytes:
    if not body.startswith(GZIP_MAGIC):
        return body
    with gzip.open(io.BytesIO(body)) as file:
        body = file.read(MAX_DECOMPRESSED_BYTES + 1)
    if len(body) > MAX_DECOMPRESSED_BYTES:
        raise ValueError("the decompressed body is too large")
    return body


@app.post("/hooks")
def receive() -> tuple[str, int]:
    body = request.get_data()
    try:
        # The signature covers the exact bytes. `verify` also checks the timestamp.
        webhook.verify(body, dict(request.headers), json_parse=False)
    except WebhookVerificationError:
        return "invalid signature", 401
    # The sink also signs hooks whose sender was not verified. 422 dead-letters them.
    # Your own hooks, from `dispatcher send` or `dispatch.enqueue`, lack the header.
    if request.headers.get("x-ankusa-verification", "ok") != "ok":
        return "the hook was not verified", 422
    event = json.loads(decompress(body))
    if event["type"] != "invoice.paid":
        return "", 204
    # Each tenant can have its own copy of an event.
    tenant = request.headers.get("x-ankusa-tenant", "default")
    key = f"{tenant}/{request.headers['x-ankusa-idempotency-key']}"
    # One transaction: the keys are stored if and only if the hook is applied.
    with psycopg.connect(DATABASE_URL) as db:
        # A replay has the same idempotency key, but only `webhook-id` is signed.
        inserted = db.execute(
            "INSERT INTO handled_hooks (idempotency_key, webhook_id) VALUES (%s, %s)"
            " ON CONFLICT DO NOTHING",
            [key, request.headers["webhook-id"]],
        )
        if inserted.rowcount == 1:
            apply(db, event)
    return "", 204
