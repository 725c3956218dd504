"""Usage: with_elasticmq.sh python3 aws_mode.py SUITE

Runs the AWS mode of the SQS suite against the emulator, and checks that it deletes its
own queues, and only those, however it ends.
"""

import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from typing import Any

ENDPOINT = os.environ["SQS_EMULATOR_URL"]
# The suite inherits nothing, so it cannot find a real account.
ENVIRONMENT = {
    "SQS_TEST_AWS_REGION": "us-east-1",
    "AWS_ENDPOINT_URL_SQS": ENDPOINT,
    "AWS_ACCESS_KEY_ID": "AKIDEXAMPLE",
    "AWS_SECRET_ACCESS_KEY": "example-secret-41c09be77d2f4a",
    "AWS_SESSION_TOKEN": "example-token-9d07ac15e3b862",
    "AWS_EC2_METADATA_DISABLED": "true",
}


def call(operation: str, **body: str) -> Any:
    headers = {
        "content-type": "application/x-amz-json-1.0",
        "x-amz-target": f"AmazonSQS.{operation}",
    }
    request = urllib.request.Request(ENDPOINT, json.dumps(body).encode(), headers)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=60) as response:
        return json.load(response)


def queues() -> list[str]:
    return list(call("ListQueues").get("QueueUrls", []))


def run(name: str, arguments: list[str], status: int, interrupt: bool = False) -> None:
    before = queues()
    with subprocess.Popen(
        [sys.argv[1], "--quiet", "--test-threads=12", *arguments],
        env=ENVIRONMENT,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as suite:
        if interrupt:
            while suite.poll() is None and len(queues()) < len(before) + 5:
                time.sleep(0.05)
            suite.send_signal(signal.SIGINT)
        output, _ = suite.communicate()
    if suite.returncode != status:
        sys.exit(f"{output}\n{name}: exit status {suite.returncode}, expected {status}")
    if status == 0 and not re.search(r"\b[1-9]\d* passed;", output):
        sys.exit(f"{output}\n{name}: no test was executed")
    if queues() != before:
        sys.exit(f"{name}: expected the queues {before}, found {queues()}")
    print(f"{name}: no queue is left")


if __name__ == "__main__":
    call("CreateQueue", QueueName="dispatch-test-of-another-run")
    # The AWS mode does not excuse the cases in which ElasticMQ differs from AWS.
    run(
        "success",
        ["standard-batched::", "--skip", "lease_expires_behind_held"],
        status=0,
    )
    run("the calls of SqsQueue", ["handle::"], status=0)
    # This is another such case.
    run("failure", ["fifo-batched::text_of_every_script"], status=1)
    run("interruption", ["standard-batched::"], status=1, interrupt=True)
    run("invalid argument", ["--no-such-flag"], status=2)
