"""Usage: recipes.py DISPATCHER NODE_CONSUMER

Runs the programs of examples/recipes behind `dispatcher serve` and `dispatcher sqs`, with
PostgreSQL, and with moto as S3 and DynamoDB. NODE_CONSUMER is a copy of consumer.mjs beside
its dependencies.
"""

import asyncio
import base64
import gzip
import hashlib
import json
import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Protocol, Self

import boto3
from scenarios.harness.checks import poll, require
from scenarios.harness.destination import http_sink, sqs_sink
from scenarios.harness.node import Config, Node
from scenarios.harness.options import REPOSITORY
from scenarios.harness.postgres import OWNER_ROLE, Server, connection_url
from scenarios.harness.servers import start_process, start_server
from scenarios.harness.testbed import ENVIRONMENT, HOST, Testbed, testbed
from standardwebhooks.webhooks import Webhook

RECIPES = REPOSITORY / "examples/recipes"
PROGRAMS = Path(sys.executable).parent
BUCKET, PREFIX = "example-hooks", "large/claims"
CLAIM_ID = "01KDVDNA3V24H36H2NCSVRG000"
CLAIMS_TOKEN = "token-of-the-claim-gateway"
SOURCE_TOKEN = "token-of-the-provider"
HOOKS_SECRET = "whsec_" + base64.b64encode(b"s" * 32).decode()
# More than an SQS message can hold.
LARGE = 2_000_000


def event(customer: str, kind: str = "invoice.paid", padding: int = 0) -> bytes:
    """A payment of 100, so a customer's total shows how often it was applied."""
    invoice = {"customer": customer, "amount_paid": 100, "memo": "é" + " " * padding}
    document = {"id": f"evt_{customer}", "type": kind, "data": {"object": invoice}}
    return json.dumps(document, ensure_ascii=False).encode()


def inline_message(body: bytes, verification: str) -> dict[str, object]:
    digest = hashlib.sha256(body).hexdigest()
    return {
        "v": 1,
        "idempotency_key": digest,
        "event_type": "invoice.paid",
        "verification": {"status": verification, "flagged": False},
        "body_base64": base64.b64encode(body).decode(),
        "sha256": digest,
    }


class Customers(Protocol):
    async def add(self, *names: str) -> None: ...

    async def paid(self, name: str) -> int: ...


@dataclass(frozen=True)
class PostgresCustomers:
    server: Server
    database: str

    @classmethod
    async def create(cls, server: Server, database: str) -> Self:
        await server.query(f"CREATE DATABASE {database}")
        schema = (RECIPES / "schema.sql").read_text()
        await server.query(f"SET search_path = public; {schema}", database)
        return cls(server, database)

    @property
    def url(self) -> str:
        return connection_url(OWNER_ROLE, self.server, database=self.database)

    async def add(self, *names: str) -> None:
        rows = ", ".join(f"('{name}')" for name in names)
        await self.server.query(
            f"INSERT INTO public.customers VALUES {rows}", self.database
        )

    async def paid(self, name: str) -> int:
        [paid] = await self.server.query(
            f"SELECT paid FROM public.customers WHERE id = '{name}'", self.database
        )
        return int(paid)


class DynamoCustomers:
    def __init__(self, dynamodb: Any) -> None:
        self._dynamodb = dynamodb
        for table in ["handled_hooks", "customers"]:
            dynamodb.create_table(
                TableName=table,
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
                BillingMode="PAY_PER_REQUEST",
            )

    async def add(self, *names: str) -> None:
        for name in names:
            item = {"id": {"S": name}, "paid": {"N": "0"}}
            self._dynamodb.put_item(TableName="customers", Item=item)

    async def paid(self, name: str) -> int:
        found = self._dynamodb.get_item(TableName="customers", Key={"id": {"S": name}})
        return int(found["Item"]["paid"]["N"])


async def require_paid(customers: Customers, **expected: int) -> None:
    actual = {name: await customers.paid(name) for name in expected}
    require(actual == expected, f"expected the totals {expected}, found {actual}")


class LocalAws:
    """`dispatcher sqs` and moto, and the only settings that any AWS client gets."""

    def __init__(self, bed: Testbed) -> None:
        self._bed = bed
        self._sqs_port, self._moto_port = bed.reserve_port(), bed.reserve_port()
        self.sqs_url = f"http://{HOST}:{self._sqs_port}"
        self.environment = ENVIRONMENT | {
            "AWS_ENDPOINT_URL": f"http://{HOST}:{self._moto_port}",
            "AWS_ENDPOINT_URL_SQS": self.sqs_url,
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_REGION": "us-east-1",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "PATH": os.environ["PATH"],
        }
        # This process's own clients must not see the caller's profile or proxy either.
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                del os.environ[name]
        os.environ.update(self.environment)
        self.sqs = boto3.client("sqs")
        self.s3 = boto3.client("s3")
        self.dynamodb = boto3.client("dynamodb")

    async def start(self, dispatcher: Path) -> None:
        sqs = [str(dispatcher), "sqs", f"--addr={HOST}:{self._sqs_port}"]
        moto = [str(PROGRAMS / "moto_server"), "-H", HOST, "-p", str(self._moto_port)]
        await start_server(self._bed, self._sqs_port, *sqs, env=self.environment)
        await start_server(self._bed, self._moto_port, *moto, env=self.environment)
        self.s3.create_bucket(Bucket=BUCKET)

    def create_queue(self, name: str) -> Config:
        """Returns a sink for the queue."""
        attributes = {"VisibilityTimeout": "2"}
        if name.endswith(".fifo"):
            attributes["FifoQueue"] = "true"
        self.sqs.create_queue(QueueName=name, Attributes=attributes)
        return sqs_sink(self.sqs_url, name)

    async def wait_for_messages(self, queue_url: str, count: int) -> None:
        names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
        async for _ in poll(f"{count} messages in {queue_url}"):
            queue = self.sqs.get_queue_attributes(
                QueueUrl=queue_url, AttributeNames=names
            )
            if sum(map(int, queue["Attributes"].values())) == count:
                return

    def send_claim(self, queue_url: str, tenant: str, body: bytes) -> None:
        """Sends a claim that the gateway has no digest for, so only the consumer can verify it."""
        claim = f"urn:ankusa:claim:v1:{tenant}:{CLAIM_ID}"
        hook = inline_message(body, "ok") | {"claim": claim}
        del hook["body_base64"]
        self.sqs.send_message(QueueUrl=queue_url, MessageBody=json.dumps(hook))

    def store_claim(self, tenant: str, body: bytes) -> None:
        key = f"{PREFIX}/{tenant}/{CLAIM_ID}"
        self.s3.put_object(Bucket=BUCKET, Key=key, Body=body)


@dataclass(frozen=True)
class Rig:
    """Each recipe has a source and a sink of its name."""

    bed: Testbed
    aws: LocalAws
    node: Node
    sinks: dict[str, Config]

    async def send(
        self, recipe: str, body: bytes, tenant: str = "acme", token: str = SOURCE_TOKEN
    ) -> str:
        headers = {"authorization": f"Bearer {token}"}
        return str((await self.node.ingest(f"{tenant}/{recipe}", body, headers))["id"])

    async def wait_for_delivery(self, hook_id: str, state: str = "delivered") -> None:
        async for _ in poll(f"hook {hook_id} to be {state}"):
            hook = await self.node.api("GET", f"/v1/hooks/{hook_id}")
            if {delivery["state"] for delivery in hook["deliveries"]} == {state}:
                return

    async def send_twice(self, recipe: str, body: bytes) -> None:
        hook_id = await self.send(recipe, body)
        await self.wait_for_delivery(hook_id)
        await self.node.post(f"/v1/hooks/{hook_id}/resend")
        await self.wait_for_delivery(hook_id)

    async def backfill(self, recipe: str, body: bytes) -> None:
        file = self.bed.directory / "node.toml"
        hooks = self.bed.directory / f"{recipe}-backfill.jsonl"
        hooks.write_text(json.dumps({"source_id": recipe, "body": body.decode()}))
        send = [str(self.bed.dispatcher), "send", f"-c={file}", f"--input={hooks}"]
        process = await start_process(
            self.bed, hooks.stem, *send, env=self.aws.environment
        )
        require(await process.wait() == 0, f"the backfill of {recipe} failed")

    async def start_consumer(
        self, recipe: str, command: Sequence[str | Path], settings: dict[str, str]
    ) -> None:
        queue = {"QUEUE_URL": self.sinks[recipe]["queue_url"]}
        environment = self.aws.environment | queue | settings
        await start_process(self.bed, recipe, *command, env=environment)

    async def wait_for_log(self, name: str, text: str, count: int = 1) -> None:
        async for _ in poll(f"`{text}` in {name}.log"):
            if (self.bed.directory / f"{name}.log").read_text().count(text) >= count:
                return


async def check_consumer(
    rig: Rig,
    recipe: str,
    command: Sequence[str | Path],
    settings: dict[str, str],
    customers: Customers,
) -> None:
    queue_url = rig.sinks[recipe]["queue_url"]
    await customers.add("twice", "large", "other_type", "corrupt")
    intact = event("corrupt")
    # The failures come first, so that they share a batch with later successes.
    await rig.send(recipe, event("unknown"))
    rig.aws.send_claim(queue_url, recipe, intact)
    await rig.aws.wait_for_messages(queue_url, 2)
    await rig.send_twice(recipe, event("twice"))
    await rig.send(recipe, event("large", padding=LARGE))
    await rig.send(recipe, event("other_type", kind="invoice.voided"))
    await rig.aws.wait_for_messages(queue_url, 6)
    # Still valid JSON of the same size: only the digest reveals the change.
    rig.aws.store_claim(recipe, intact.replace(b"100", b"999"))

    await rig.start_consumer(recipe, command, settings)
    await rig.wait_for_log(recipe, "does not match its digest")
    await rig.aws.wait_for_messages(queue_url, 2)
    await require_paid(customers, twice=100, large=100, other_type=0, corrupt=0)

    # Neither failure was acknowledged or recorded as handled.
    await customers.add("unknown")
    rig.aws.store_claim(recipe, intact)
    await rig.aws.wait_for_messages(queue_url, 0)
    await require_paid(customers, twice=100, large=100, corrupt=100, unknown=100)

    await customers.add("gzip", "large_gzip", "forged", "backfill")
    await rig.backfill(recipe, event("backfill"))
    large = gzip.compress(event("large_gzip", padding=LARGE), compresslevel=0)
    for body in [gzip.compress(event("gzip")), large]:
        await rig.wait_for_delivery(await rig.send(recipe, body))
    forged = await rig.send(recipe, event("forged"), token="wrong")
    await rig.wait_for_delivery(forged)
    # A forgery must not block its group by lacking a type either.
    await rig.wait_for_delivery(await rig.send(recipe, b"{}", token="wrong"))
    await rig.aws.wait_for_messages(queue_url, 0)
    await require_paid(customers, gzip=100, large_gzip=100, forged=0, backfill=100)
    await rig.wait_for_log(recipe, f"discarded hook {forged}")

    # One event for two tenants, of which one receives it twice.
    await customers.add("copies")
    for tenant in ["acme", "globex", "acme"]:
        copy = inline_message(event("copies"), "ok") | {"tenant_id": tenant}
        rig.aws.sqs.send_message(QueueUrl=queue_url, MessageBody=json.dumps(copy))
    await rig.aws.wait_for_messages(queue_url, 0)
    await require_paid(customers, copies=200)

    # These stay in the queue.
    bomb = gzip.compress(event("forged", padding=25_000_000))
    untyped = inline_message(event("forged"), "ok")
    del untyped["event_type"]
    rejected: dict[str, dict[str, object]] = {
        "has no event type": untyped,
        "not a hook message": {"order": 1},
        "was not verified": inline_message(event("forged"), "skipped"),
        " large": inline_message(bomb, "ok"),
    }
    for error, message in rejected.items():
        rig.aws.sqs.send_message(QueueUrl=queue_url, MessageBody=json.dumps(message))
        await rig.wait_for_log(recipe, error)
    await rig.aws.wait_for_messages(queue_url, len(rejected))
    await require_paid(customers, forged=0)
    print(f"ok: {recipe}")


async def check_fifo(
    rig: Rig,
    recipe: str,
    command: Sequence[str | Path],
    settings: dict[str, str],
    customers: Customers,
) -> None:
    queue_url = rig.sinks[recipe]["queue_url"]
    await customers.add("first", "third", "other_group")
    for name in ["first", "second", "third"]:
        await rig.wait_for_delivery(await rig.send(recipe, event(name)))
    await rig.wait_for_delivery(await rig.send(recipe, event("other_group"), "globex"))

    await rig.start_consumer(recipe, command, settings)
    # The second failure shows that the first batch has ended.
    await rig.wait_for_log(recipe, " failed", count=2)
    await rig.aws.wait_for_messages(queue_url, 2)
    await require_paid(customers, first=100, third=0, other_group=100)

    await customers.add("second")
    await rig.aws.wait_for_messages(queue_url, 0)
    await require_paid(customers, first=100, second=100, third=100)
    print(f"ok: {recipe}")


async def check_endpoint(rig: Rig, port: int, customers: PostgresCustomers) -> None:
    settings = {"HOOKS_SECRET": HOOKS_SECRET, "DATABASE_URL": customers.url}
    flask = [str(PROGRAMS / "flask"), "--app", str(RECIPES / "endpoint.py"), "run"]
    await start_server(
        rig.bed, port, *flask, f"--port={port}", env=ENVIRONMENT | settings
    )
    await customers.add("twice", "large", "other_type")
    await rig.send_twice("endpoint", event("twice"))
    for body in [event("large", padding=LARGE), event("other_type", "invoice.voided")]:
        await rig.wait_for_delivery(await rig.send("endpoint", body))
    await require_paid(customers, twice=100, large=100, other_type=0)

    failing = await rig.send("endpoint", event("unknown"))
    await rig.wait_for_log("flask", "unknown customer")
    await customers.add("unknown")
    await rig.wait_for_delivery(failing)
    await require_paid(customers, unknown=100)

    await customers.add("gzip", "forged", "backfill")
    await rig.backfill("endpoint", event("backfill"))
    await rig.wait_for_delivery(
        await rig.send("endpoint", gzip.compress(event("gzip")))
    )
    forged = await rig.send("endpoint", event("forged"), token="wrong")
    await rig.wait_for_delivery(forged, "dead")
    await require_paid(customers, gzip=100, forged=0, backfill=100)

    await check_signatures(rig, customers)
    print("ok: endpoint")


async def check_signatures(rig: Rig, customers: Customers) -> None:
    await customers.add("direct")
    body, now = event("direct"), datetime.now(UTC)

    def signed(secret: str, signed_body: bytes, at: datetime) -> dict[str, str]:
        signature = Webhook(secret).sign("msg_1", at, signed_body.decode())
        return {
            "webhook-id": "msg_1",
            "webhook-timestamp": str(int(at.timestamp())),
            "webhook-signature": signature,
        }

    async def post(case: str, headers: dict[str, str], expected: int) -> None:
        url = rig.sinks["endpoint"]["url"]
        headers = headers | {
            "x-ankusa-idempotency-key": case,
            "x-ankusa-verification": "ok",
        }
        async with rig.bed.http.post(url, data=body, headers=headers) as response:
            require(response.status == expected, f"{case}: got {response.status}")

    other_secret = "whsec_" + base64.b64encode(b"o" * 32).decode()
    forgeries = {
        "no signature": {},
        "another secret": signed(other_secret, body, now),
        "another body": signed(HOOKS_SECRET, event("other"), now),
        "an old timestamp": signed(HOOKS_SECRET, body, now - timedelta(hours=1)),
    }
    for case, headers in forgeries.items():
        await post(case, headers, 401)
    await require_paid(customers, direct=0)

    for case in ["genuine", "the same request under another idempotency key"]:
        await post(case, signed(HOOKS_SECRET, body, now), 204)
    await require_paid(customers, direct=100)


def configuration(bed: Testbed, sinks: dict[str, Config], gateway_port: int) -> Config:
    source = {
        "trust_url_tenant": True,
        "verify": {"type": "token", "secret": SOURCE_TOKEN},
        "on_verify_failure": "accept_flag",
        "dedupe": {"json": "id"},
        "event_type": {"json": "type"},
    }
    return {
        "store": {"url": f"sqlite:{bed.directory}/hooks.db"},
        "dispatch": {"retry": {"max_ms": 500}},
        "claim_check": {
            "url": f"s3://{BUCKET}/{PREFIX}",
            "port": gateway_port,
            "auth": {"tokens": [{"token": CLAIMS_TOKEN}]},
        },
        "sources": {name: source | {"sinks": [name]} for name in sinks},
        "sinks": sinks,
    }


async def check_recipes(bed: Testbed, dispatcher: Path, node_consumer: Path) -> None:
    aws = LocalAws(bed)
    _, postgres = await asyncio.gather(aws.start(dispatcher), Server.empty(bed))
    endpoint_port, gateway_port = bed.reserve_port(), bed.reserve_port()
    endpoint = http_sink(f"http://{HOST}:{endpoint_port}/hooks")
    sinks = {}
    for name in ["python", "nodejs", "lambda"]:
        # A group on a standard queue must not hold back other messages.
        sinks[name] = aws.create_queue(name) | {"message_group_id": "{tenant_id}"}
        sinks[f"{name}-fifo"] = aws.create_queue(f"{name}.fifo")
    sinks["endpoint"] = endpoint | {"secret": HOOKS_SECRET}
    bed.node_environment.update(aws.environment)
    node = await Node.start(bed, configuration(bed, sinks, gateway_port))
    rig = Rig(bed, aws, node, sinks)

    gateway = {
        "CLAIMS_URL": f"http://{HOST}:{gateway_port}",
        "CLAIMS_TOKEN": CLAIMS_TOKEN,
    }
    pollers: dict[str, list[str | Path]] = {
        "python": [sys.executable, RECIPES / "consumer.py"],
        "nodejs": ["node", node_consumer],
    }
    trigger = [sys.executable, "-B", str(Path(__file__).with_name("lambda_trigger.py"))]
    function = {"CLAIMS_URL": f"s3://{BUCKET}/{PREFIX}", "PYTHONPATH": str(RECIPES)}
    tables = DynamoCustomers(aws.dynamodb)

    async def check_poller(recipe: str) -> None:
        customers = await PostgresCustomers.create(postgres, recipe)
        settings = gateway | {"DATABASE_URL": customers.url}
        await check_consumer(rig, recipe, pollers[recipe], settings, customers)
        await check_fifo(rig, f"{recipe}-fifo", pollers[recipe], settings, customers)

    async def check_lambda() -> None:
        # In turn: moto's transactions are not isolated from each other.
        await check_consumer(rig, "lambda", trigger, function, tables)
        await check_fifo(rig, "lambda-fifo", trigger, function, tables)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(check_lambda())
        for recipe in pollers:
            tasks.create_task(check_poller(recipe))
        customers = await PostgresCustomers.create(postgres, "endpoint")
        await check_endpoint(rig, endpoint_port, customers)


async def main(dispatcher: Path, node_consumer: Path) -> None:
    async with testbed(dispatcher) as bed:
        await check_recipes(bed, dispatcher, node_consumer)


asyncio.run(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()))
