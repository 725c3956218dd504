"""Usage: with_emulator.sh moto python.sh customer_queue.py DISPATCHER

Follows docs/onboarding.md, and tests its sink definition with the policy of docs/aws.md.
moto verifies signatures and evaluates policies meanwhile, so no other check can share it.
"""

import ast
import asyncio
import base64
import json
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import boto3
from manual.page import Page
from scenarios.harness.checks import STALL_TIMEOUT, poll, require
from scenarios.harness.node import Config, Node, configuration
from scenarios.harness.options import REPOSITORY
from scenarios.harness.testbed import ENVIRONMENT, Testbed, testbed

MOTO = os.environ["SQS_EMULATOR_URL"]
TEMPLATE = REPOSITORY / "examples/deploy/cloudformation/customer-queue.yaml"
# The first is moto's default account.
HOST_ACCOUNT, CUSTOMER_ACCOUNT = "123456789012", "444455556666"
HOST_REGION, QUEUE_REGION = "us-east-1", "eu-west-1"
EXTERNAL_ID = "assigned-by-the-operator"
SETTINGS = ENVIRONMENT | {
    "AWS_ENDPOINT_URL": MOTO,
    "AWS_ENDPOINT_URL_STS": MOTO,
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
    "AWS_REGION": HOST_REGION,
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
}


def documented(marker: str) -> Any:
    """The manual's one JSON block that contains `marker`."""
    page = Page("aws.md").text + Page("onboarding.md").text
    blocks = re.findall(r"(?ms)^ *```json\n(.*?)^ *```$", page)
    [block] = [block for block in blocks if marker in block]
    return json.loads(block)


def client(service: Any, account: str) -> Any:
    def select_account(request: Any, **_: object) -> None:
        request.headers["x-moto-account-id"] = account

    created = boto3.client(service, region_name=QUEUE_REGION)
    created.meta.events.register("before-send", select_account)
    return created


@contextmanager
def iam_enforced() -> Iterator[None]:
    def allow_unchecked_requests(count: bytes) -> None:
        url, headers = f"{MOTO}/moto-api/reset-auth", {"content-type": "text/plain"}
        request = urllib.request.Request(url, count, headers)
        urllib.request.urlopen(request, timeout=60).close()

    allow_unchecked_requests(b"0")
    try:
        yield
    finally:
        allow_unchecked_requests(b"inf")


@dataclass(frozen=True)
class HostIdentity:
    arn: str
    environment: dict[str, str]


def create_host_identity() -> HostIdentity:
    """It has no permission on any queue, so only a role session can deliver."""
    iam, user = client("iam", HOST_ACCOUNT), {"UserName": "dispatcher"}
    arn = iam.create_user(**user)["User"]["Arn"]
    policy = json.dumps(documented("sts:AssumeRole"))
    iam.put_user_policy(**user, PolicyName="customers", PolicyDocument=policy)
    key = iam.create_access_key(**user)["AccessKey"]
    keys = {
        "AWS_ACCESS_KEY_ID": key["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"],
    }
    return HostIdentity(arn, SETTINGS | keys)


class Stack:
    def __init__(self, name: str, account: str, sender: str, queue_type: str) -> None:
        parameters = {
            "SenderArn": sender,
            "ExternalId": EXTERNAL_ID,
            "QueueType": queue_type,
        }
        cloudformation = client("cloudformation", account)
        cloudformation.create_stack(
            StackName=name,
            TemplateBody=TEMPLATE.read_text(),
            Capabilities=["CAPABILITY_IAM"],
            Parameters=[
                {"ParameterKey": key, "ParameterValue": value}
                for key, value in parameters.items()
            ],
        )
        [stack] = cloudformation.describe_stacks(StackName=name)["Stacks"]
        self.outputs = {it["OutputKey"]: it["OutputValue"] for it in stack["Outputs"]}
        self._sqs = client("sqs", account)
        # The output has the origin of AWS.
        self.queue_url = f"{MOTO}/{self.outputs['QueueUrl'].split('/', 3)[3]}"

        # moto stores a template's policy as a Python literal, which it cannot evaluate.
        iam = client("iam", account)
        role = self.outputs["RoleArn"].rpartition("/")[2]
        policy = {"RoleName": role, "PolicyName": "send"}
        document = ast.literal_eval(iam.get_role_policy(**policy)["PolicyDocument"])
        iam.put_role_policy(**policy, PolicyDocument=json.dumps(document))

    def sink(self, external_id: str = EXTERNAL_ID) -> Config:
        sink: Config = documented("assume_role")["sinks"][0]
        role = {"role_arn": self.outputs["RoleArn"], "external_id": external_id}
        sink["assume_role"] |= role
        return sink | {"queue_url": self.queue_url, "region": QUEUE_REGION}

    def receive(self) -> list[Any]:
        received = self._sqs.receive_message(
            QueueUrl=self.queue_url, MaxNumberOfMessages=10
        )
        return [json.loads(it["Body"]) for it in received.get("Messages", [])]

    def require_bodies(self, *expected: str) -> None:
        hooks = self.receive()
        bodies = {base64.b64decode(hook["body_base64"]).decode() for hook in hooks}
        require(bodies == set(expected), f"{self.queue_url} holds {bodies}")

    def require_redrive_policy(self) -> None:
        queue = self._sqs.get_queue_attributes(
            QueueUrl=self.queue_url, AttributeNames=["RedrivePolicy"]
        )
        target = json.loads(queue["Attributes"]["RedrivePolicy"])["deadLetterTargetArn"]
        require(target == self.outputs["DeadLetterQueueArn"], f"redrives to {target}")


async def send(node: Node, tenant: str, sink: Config, expected: str) -> None:
    """Sends the tenant's name as a hook. `expected` is "delivered" or an error code."""
    await node.put_sinks(tenant, sink)
    receipt = await node.ingest(f"{tenant}/main", tenant.encode())
    async for _ in poll(f"{tenant} to be {expected}"):
        hook = await node.api("GET", f"/v1/hooks/{receipt['id']}")
        [delivery] = hook["deliveries"]
        codes = [failure["code"] for failure in delivery["failures"]]
        if expected in [delivery["state"], *codes]:
            print(f"ok: {tenant}: {expected}")
            return
        require(delivery["state"] not in ["delivered", "dead"], f"{tenant}: {delivery}")


class Operator:
    """Runs the manual's commands against a node."""

    def __init__(self, bed: Testbed, node: Node) -> None:
        self.folder = bed.directory / "operator"
        self.folder.mkdir()
        (self.folder / "dispatcher").symlink_to(bed.dispatcher)
        self._url = node.admin_url

    def run(self, block: str, *expected: str, status: int = 0) -> None:
        path = f"{self.folder}:{os.environ['PATH']}"
        ran = subprocess.run(
            ["bash", "-ec", block.replace("http://127.0.0.1:4002", self._url)],
            cwd=self.folder,
            env=ENVIRONMENT | {"PATH": path, "DISPATCHER_URL": self._url},
            capture_output=True,
            text=True,
            timeout=STALL_TIMEOUT,
            check=False,
        )
        output = ran.stdout + ran.stderr
        is_expected = ran.returncode == status and all(it in output for it in expected)
        require(is_expected, f"{block}exited with {ran.returncode}: {output}")

    def save_outputs(self, stack: Stack) -> None:
        # `trigger` fails if the first attempt times out.
        sink = stack.sink() | {"timeout_ms": 30_000}
        (self.folder / "acme.json").write_text(json.dumps({"sinks": [sink]}))


async def onboard(operator: Operator, node: Node, host: HostIdentity) -> None:
    # `Stack` does what the customer does with the AWS CLI.
    page = Page("onboarding.md", skip=("1. Create the role and the queue",))
    old = Stack("old", CUSTOMER_ACCOUNT, host.arn, "fifo")
    new = Stack("new", CUSTOMER_ACCOUNT, host.arn, "fifo")

    # moto loads a service at its first request, and the dry run has a fixed time limit.
    client("sts", HOST_ACCOUNT).get_caller_identity()
    old.require_redrive_policy()

    async def require_hooks(stack: Stack, count: int) -> None:
        await node.wait_for("/v1/hooks?state=waiting", lambda it: not it["entries"])
        found = len(stack.receive())
        require(found == count, f"{stack.queue_url} holds {found} hooks, not {count}")

    set_sinks = page.take("2. Add the tenant")
    trigger = page.take("4. Send a test hook")
    operator.save_outputs(old)
    operator.run(set_sinks, "acme:queue: ok")
    operator.run(page.take("3. Add its source"), "created")
    operator.run(trigger, "delivered", "acme:queue")

    section, definition = "Rotate the secret", operator.folder / "billing.json"
    with_new_secret = trigger.replace("whsec_acme", "whsec_new")
    operator.run(with_new_secret, "quarantined", status=3)
    operator.run(page.take(section))
    keys = json.loads(definition.read_text()) | json.loads(page.take(section, "json"))
    definition.write_text(json.dumps(keys))
    operator.run(page.take(section), '"on_verify_failure":"quarantine"')
    await node.wait_for("/v1/quarantine", lambda it: not it["entries"])
    operator.run(trigger, "delivered", "acme:queue")
    await require_hooks(old, 3)

    # The pause leaves a backlog for the move.
    operator.run(f"dispatcher tenants pause acme; {with_new_secret}", "is paused")
    operator.save_outputs(new)
    operator.run(set_sinks, "updated")
    operator.run(f"dispatcher tenants resume acme; {with_new_secret}", "delivered")
    await require_hooks(new, 2)

    operator.run(page.take("Remove the customer"))
    operator.run(trigger, "unknown source", status=1)
    page.require_all_run()
    print("ok: the onboarding recipe")


async def check(node: Node, host: HostIdentity) -> None:
    customer = Stack("customer", CUSTOMER_ACCOUNT, host.arn, "fifo")
    # moto evaluates a trust policy only within the caller's account.
    local = Stack("local", HOST_ACCOUNT, host.arn, "standard")
    other_sender = f"arn:aws:iam::{HOST_ACCOUNT}:role/other"
    foreign = Stack("foreign", HOST_ACCOUNT, other_sender, "standard")

    # On AWS, sqs:SendMessage covers batches; on moto it does not. This still needs the
    # role, because moto looks for a queue in the account of the request's credentials.
    await send(node, "batched", customer.sink(), "delivered")

    without_role = local.sink()
    del without_role["assume_role"]
    other_queue = local.sink() | {"queue_url": foreign.queue_url}
    cases = [
        ("cross-account", customer.sink(), "delivered"),
        ("same-account", local.sink(), "delivered"),
        ("no-role", without_role, "AccessDenied"),
        ("other-queue", other_queue, "AccessDenied"),
        ("other-external-id", local.sink("another"), "CredentialsUnavailable"),
        ("other-sender", foreign.sink(), "CredentialsUnavailable"),
    ]
    with iam_enforced():
        for tenant, sink, expected in cases:
            await send(node, tenant, sink | {"batch": False}, expected)
        # A retry would succeed once the policies no longer apply.
        await node.kill()

    customer.require_bodies("batched", "cross-account")
    local.require_bodies("same-account")
    foreign.require_bodies()
    for stack in [customer, local]:
        stack.require_redrive_policy()


async def main(dispatcher: Path) -> None:
    # This process's own clients must not see the caller's profile or proxy.
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ.update(SETTINGS)

    host = create_host_identity()
    async with testbed(dispatcher) as bed:
        bed.node_environment.update(host.environment)
        unused = {"kind": "sqs", "queue_url": f"{MOTO}/{HOST_ACCOUNT}/unused"}
        config = configuration(f"sqlite:{bed.directory}/hooks.db", main=unused)
        node = await Node.start(bed, config)
        await onboard(Operator(bed, node), node, host)
        await check(node, host)


asyncio.run(main(Path(sys.argv[1]).resolve()))
