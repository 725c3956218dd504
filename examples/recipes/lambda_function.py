"""An AWS Lambda handler for an SQS trigger, which applies each hook to DynamoDB once.

The event source mapping must have ReportBatchItemFailures. Without it, Lambda deletes
the messages that failed.

Environment: CLAIMS_URL (the dispatcher's claim_check.url, s3://BUCKET/PREFIX).
Tables: handled_hooks and customers, each with the string partition key `id`.
Create both tables, and deploy this file as the function `hooks`.

The function's role needs a consumer's permissions (see docs/aws.md), dynamodb:PutItem
on handled_hooks, and dynamodb:UpdateItem on customers. Set the queue's visibility
timeout to at least six times the function's timeout.

Lambda deletes the messages that a filter of the mapping excludes. This pattern keeps
paid invoices and messages that have no event type:

    {"body":{"event_type":["invoice.paid",{"exists":false}]}}

On a FIFO queue, one failure also fails the batch's later messages of the same group,
which can then be dead-lettered with it. Add `--batch-size 1` to prevent this.
"""

import base64
import gzip
import hashlib
import io
import json
import logging
import os
import posixpath
from typing import Any

import boto3

BUCKET, _, PREFIX = os.environ["CLAIMS_URL"].removeprefix("s3://").partition("/")
GZIP_MAGIC = b"\x1f\x8b"
MAX_DECOMPRESSED_BYTES = 25_000_000

log = logging.getLogger(__name__)
s3 = boto3.client("s3")
dynamodb = boto3.client("dynamodb")


def writes(event: dict[str, Any]) -> list[Any]:
    """Replace this with your own logic. An exception or a failed write causes a retry."""
    invoice = event["data"]["object"]
    update = {
        "TableName": "customers",
        "Key": {"id": {"S": invoice["customer"]}},
        "ConditionExpression": "attribute_exists(id)",
        "UpdateExpression": "ADD paid :amount",
        "ExpressionAttributeValues": {":amount": {"N": str(invoice["amount_paid"])}},
    }
    return [{"Update": update}]


def read_body(hook: dict[str, Any]) -> bytes:
    if "claim" in hook:
        tenant, claim_id = hook["claim"].split(":")[4:6]
        key = posixpath.join(PREFIX, tenant, claim_id)
        body: bytes = s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()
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
    put_key = {
        "TableName": "handled_hooks",
        "Item": {"id": {"S": key}},
        "ConditionExpression": "attribute_not_exists(id)",
    }
    try:
        # One transaction: the key is stored if and only if the hook is applied.
        dynamodb.transact_write_items(TransactItems=[{"Put": put_key}, *writes(event)])
    except dynamodb.exceptions.TransactionCanceledException as error:
        key_result = error.response["CancellationReasons"][0]["Code"]
        is_duplicate = key_result == "ConditionalCheckFailed"
        if not is_duplicate:
            raise


def lambda_handler(event: dict[str, Any], context: object) -> dict[str, Any]:
    failed: list[str] = []
    failed_groups: set[str] = set()
    for record in event["Records"]:
        group = record["attributes"].get("MessageGroupId")
        if group in failed_groups:
            # A message must not overtake the one of its group that failed.
            failed.append(record["messageId"])
            continue
        try:
            handle(json.loads(record["body"]))
        except Exception:
            log.exception("message %s failed", record["messageId"])
            failed.append(record["messageId"])
            # The groups of a standard queue have no order.
            if record["eventSourceARN"].endswith(".fifo"):
                failed_groups.add(group)
    return {"batchItemFailures": [{"itemIdentifier": message} for message in failed]}
