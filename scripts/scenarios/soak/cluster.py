"""The nodes under test, their configuration and their admin API."""

import asyncio
import json
import random
import secrets
from contextlib import suppress
from typing import Any

import aiohttp

from ..harness.checks import poll, require
from ..harness.destination import Destination, SinkKind
from ..harness.ledger import SHARED, Address
from ..harness.node import Config, Node
from ..harness.testbed import Testbed
from .databases import Database
from .plan import Plan

# The sinks: a queue per tenant, a shared endpoint behind a filter, a shared FIFO
# queue, and a tenant's own sink, which is managed through the API.
QUEUES, BILLING, ORDERED, OWN = "queues", "billing", "ordered", "own"
STRICT_ORDER: Config = {"ordered": True, "ordering_key": {"json": "customer"}}
# The shared endpoint's slots on each node. They are fixed, so that the requests of a
# slow or throttled tenant can be counted against them. The other sinks adapt.
SLOTS = 8
# All secrets share it, so that one search finds any of them in a log.
SECRET_PREFIX = "5ec2e75ec2e75ec2"


def new_secret() -> str:
    return SECRET_PREFIX + secrets.token_hex(24)


class Cluster:
    def __init__(
        self,
        bed: Testbed,
        plan: Plan,
        database: Database,
        destination: Destination,
    ) -> None:
        self.database = database
        self.nodes: list[Node] = []
        self.signing_secrets = [new_secret()]
        self.store_keys = [new_secret()]
        # Held to stop a process, and by the steps that need all of them running.
        self.processes = asyncio.Lock()
        # Restarts and reloads so far. Each may end a throttle on its node.
        self.resets = 0
        self._bed = bed
        self._plan = plan
        self._destination = destination

    async def start(self) -> None:
        for index in range(self.database.NODES):
            node = await Node.start(self._bed, self._config(), f"node-{index}")
            self.nodes.append(node)

    async def start_on_copy(self, url: str, tenants: set[str]) -> Node:
        """Starts a node that contacts no destination and expires no hook."""
        config = self._config()
        config["store"] |= {"url": url, "keep": "12h"}
        config["sinks"] = {name: {"kind": "log"} for name in config["sinks"]}
        config["tenants"] = {tenant: {} for tenant in tenants}
        return await Node.start(self._bed, config, "restored")

    async def set_signing_secrets(self, *values: str) -> None:
        async with self.processes:
            self.signing_secrets = list(values)
            for node in self.nodes:
                node.configure(self._config())
                await node.reload()
                self.resets += 1

    async def restart(self, node: Node) -> None:
        node.configure(self._config())
        await node.restart()
        self.resets += 1

    def sink(self, kind: SinkKind, address: Address) -> Config:
        # A sink that can time out excuses duplicates, so only one tenant's does.
        return self._destination.sink(kind, address, timeout_ms=300_000)

    async def call(self, method: str, path: str, body: object = None) -> Any:
        """Sends an idempotent admin request to any node, and retries through a crash."""
        is_retry = False
        async for _ in poll(f"a response to {method} {path}", interval=0.25):
            url = random.choice(self.nodes).admin_url + path
            with suppress(aiohttp.ClientError, TimeoutError):
                async with self._bed.http.request(method, url, json=body) as response:
                    status, text = response.status, await response.text()
                if method == "DELETE" and status == 404 and is_retry:
                    return None
                if status != 503:
                    require(response.ok, f"{method} {path} returned {status}: {text}")
                    return json.loads(text or "null")
            is_retry = True

    def _config(self) -> Config:
        sink = self.sink
        signed = {
            "provider": "github",
            "secret": self.signing_secrets,
            "dedupe": {
                "header": "x-github-delivery",
                "ttl_seconds": self._plan.dedupe_ttl,
            },
        }
        billing = {"name": BILLING, "filter": {"event_type": "invoice"}}
        return {
            "store": {
                "url": self.database.url,
                "keep": f"{self._plan.keep}s",
                "secrets_key": self.store_keys,
            },
            "sources": {
                "events": {
                    **signed,
                    "trust_url_tenant": True,
                    "sinks": [QUEUES, billing],
                },
                "orders": {**signed, "trust_url_tenant": True, "sinks": [ORDERED]},
                # Its tenants have their own sinks, so nothing may reach this one.
                "managed": {**signed, "sinks": [QUEUES]},
            },
            "sinks": {
                QUEUES: sink(SinkKind.SQS, Address("{tenant_id}", QUEUES)),
                BILLING: sink(SinkKind.HTTP, Address(SHARED, BILLING))
                | {"concurrency": SLOTS},
                ORDERED: sink(SinkKind.SQS_FIFO, Address(SHARED, ORDERED))
                | STRICT_ORDER,
            },
        }
