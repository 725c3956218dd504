"""Runs the examples `send` and `consume` of sink-sqs against an SQS emulator, with boto3 at the other end.

usage: sqs_examples.py ENDPOINT FOLDER_OF_EXAMPLES
"""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import boto3

LOGIN = {
    "AWS_REGION": "us-east-1",
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
}
DELAY_SECONDS = 3
TIMEOUT_SECONDS = 60


def expect(subject: str, expected: object, observed: object) -> None:
    if expected != observed:
        sys.exit(f"{subject}: expected {expected!r}, observed {observed!r}")


def check_send(sqs: Any, program: Path) -> None:
    url = sqs.create_queue(QueueName="example-sent")["QueueUrl"]
    subprocess.run([program, url], check=True, timeout=TIMEOUT_SECONDS)
    seen: list[tuple[str, int]] = []
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while len(seen) < 21 and time.monotonic() < deadline:
        response = sqs.receive_message(
            QueueUrl=url,
            MaxNumberOfMessages=10,
            WaitTimeSeconds=1,
            VisibilityTimeout=600,
            MessageAttributeNames=["All"],
            AttributeNames=["All"],
        )
        for message in response.get("Messages", []):
            kind = message["MessageAttributes"]["kind"]["StringValue"]
            seen.append((kind, json.loads(message["Body"])["id"]))
            hidden = time.time() - int(message["Attributes"]["SentTimestamp"]) / 1000
            if kind == "reminder":
                expect(
                    f"a delay of {hidden:.1f} s is long enough",
                    True,
                    hidden >= DELAY_SECONDS - 0.1,
                )
    expect(
        "the messages",
        [*(("order", number) for number in range(1, 21)), ("reminder", 1)],
        sorted(seen),
    )


def check_consume(sqs: Any, program: Path) -> None:
    url = sqs.create_queue(QueueName="example-consumed")["QueueUrl"]
    attributes = {"kind": {"DataType": "String", "StringValue": "refund"}}
    sqs.send_message(
        QueueUrl=url, MessageBody='{"id": 7}', MessageAttributes=attributes
    )
    with subprocess.Popen(
        ["timeout", str(TIMEOUT_SECONDS), program, url],
        stdout=subprocess.PIPE,
        text=True,
    ) as running:
        first = running.stdout.readline() if running.stdout else ""
        running.send_signal(signal.SIGINT)
        expect(
            "the output",
            "refund 7\nhandled 1 messages\n",
            first + running.communicate()[0],
        )
    expect("the exit status", 0, running.returncode)
    counts = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])[
        "Attributes"
    ]
    for name in [
        "ApproximateNumberOfMessages",
        "ApproximateNumberOfMessagesNotVisible",
    ]:
        expect(name, "0", counts[name])


def main() -> None:
    endpoint, examples = sys.argv[1], Path(sys.argv[2])
    os.environ.update(LOGIN)
    sqs = boto3.client("sqs", endpoint_url=endpoint, region_name=LOGIN["AWS_REGION"])
    check_send(sqs, examples / "send")
    check_consume(sqs, examples / "consume")
    print(
        "boto3 read the attributes and observed the delay, and the consumer read its message"
    )


if __name__ == "__main__":
    main()
