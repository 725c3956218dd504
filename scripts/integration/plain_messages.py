"""Compares the messages of the example `plain` of sink-sqs with boto3's, on an SQS emulator.

usage: plain_messages.py ENDPOINT FOLDER_OF_EXAMPLES
"""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import boto3

LOGIN = {
    "AWS_REGION": "us-east-1",
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
}
BODY = '{"city": "São Paulo 🌊",\n\t"path": "a\\\\b"}'
ATTRIBUTES = {"kind": "order ✓", "content_type": "text/csv", "ankusa_id": "7"}
COMPARED = ["Body", "MD5OfBody", "MessageAttributes", "MD5OfMessageAttributes"]
TIMEOUT_SECONDS = 60


def receive(sqs: Any, url: str) -> list[dict[str, Any]]:
    response = sqs.receive_message(
        QueueUrl=url, MaxNumberOfMessages=10, MessageAttributeNames=["All"]
    )
    messages = response.get("Messages", [])
    return [{key: message.get(key) for key in COMPARED} for message in messages]


def check_equal(sqs: Any, program: Path, attributes: dict[str, str]) -> None:
    url = sqs.create_queue(QueueName=f"plain-{len(attributes)}")["QueueUrl"]
    pairs = [f"{name}={value}" for name, value in attributes.items()]
    subprocess.run([program, url, BODY, *pairs], check=True, timeout=TIMEOUT_SECONDS)

    typed = {
        name: {"DataType": "String", "StringValue": value}
        for name, value in attributes.items()
    }
    sqs.send_message(QueueUrl=url, MessageBody=BODY, MessageAttributes=typed)

    first, second = receive(sqs, url)
    if first != second:
        sys.exit(f"the messages differ: {first!r} and {second!r}")


def check_content_deduplication(sqs: Any, program: Path) -> None:
    settings = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    url = sqs.create_queue(QueueName="plain.fifo", Attributes=settings)["QueueUrl"]
    for body in ["same", "same", "other"]:
        subprocess.run([program, url, body], check=True, timeout=TIMEOUT_SECONDS)

    bodies = [message["Body"] for message in receive(sqs, url)]
    if bodies != ["same", "other"]:
        sys.exit(f"expected each body once, observed {bodies!r}")


def check_missing_id(sqs: Any, program: Path) -> None:
    settings = {"FifoQueue": "true"}
    url = sqs.create_queue(QueueName="plain-ids.fifo", Attributes=settings)["QueueUrl"]
    result = subprocess.run(
        [program, url, BODY], check=False, capture_output=True, timeout=TIMEOUT_SECONDS
    )
    if b"Outgoing::deduplication_id" not in result.stderr:
        sys.exit(f"expected an error that names the method, observed {result!r}")


def main() -> None:
    endpoint, program = sys.argv[1], Path(sys.argv[2]) / "plain"
    os.environ.update(LOGIN)
    sqs = boto3.client("sqs", endpoint_url=endpoint, region_name=LOGIN["AWS_REGION"])

    check_equal(sqs, program, {})
    check_equal(sqs, program, ATTRIBUTES)
    check_content_deduplication(sqs, program)
    check_missing_id(sqs, program)
    print("plain messages equal boto3's, and equal bodies were stored once")


if __name__ == "__main__":
    main()
