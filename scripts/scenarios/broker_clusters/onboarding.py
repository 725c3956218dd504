"""New tenants whose topics or streams are used as soon as they are created.

A Kafka broker rejects a partition's first batch while it is not yet the leader. If it then
accepts the second, the client can report both as stored.
"""

import asyncio
import json
from argparse import Namespace
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from itertools import count, cycle

from ..harness.checks import ScenarioError, poll, require
from ..harness.clusters import CLUSTERS, Cluster
from ..harness.ledger import Address, Hook, Message, random_id
from ..harness.node import Node, configuration
from ..harness.report import Table
from ..harness.senders import HttpSender, send_all, send_at_rate, traffic
from ..harness.store import create_store
from ..harness.testbed import Testbed, testbed
from ..harness.worker import Worker

# They keep every shared Kafka producer connected. A new one would start too late.
RESIDENTS = [f"resident{number}" for number in range(32)]
# Of each new tenant. Every hook has its own ordering key.
HOOKS = 40
HOOKS_PER_SECOND = 200
# The number of queues that are read, or of workers that run, at the same time.
CONCURRENCY = 4
# The first attempt ends with a retry, which on Kafka is a copy of the record.
MAX_ATTEMPTS = 2
FAILING_HANDLER = {
    "kind": "command",
    "command": ["/bin/false"],
    "retry_pause_ms": 1,
    "breaker_limit_ms": 0,
}

# The event IDs of hooks, by tenant.
Contents = dict[str, set[str]]


@dataclass(frozen=True)
class Comparison:
    confirmed: Contents
    stored: Contents

    @property
    def missing(self) -> dict[str, int]:
        """The number of confirmed hooks that are not stored, for tenants with any."""
        lost = {name: ids - self.stored[name] for name, ids in self.confirmed.items()}
        return {name: len(ids) for name, ids in lost.items() if ids}

    def figures(self) -> list[int]:
        confirmed = sum(map(len, self.confirmed.values()))
        missing = self.missing
        return [len(self.confirmed), confirmed, sum(missing.values()), len(missing)]


class Onboarding:
    def __init__(
        self, bed: Testbed, cluster: Cluster, dispatcher: Node, args: Namespace
    ) -> None:
        self._bed = bed
        self._cluster = cluster
        self._dispatcher = dispatcher
        self._args = args
        self._sender = HttpSender(bed, dispatcher)
        self._keys = count()
        self._tenants = [f"tenant{number}" for number in range(args.topics)]
        # The hooks that the dispatcher dead-lettered because it found no queue yet.
        self.replayed = 0
        # They fail the run only at its end, so that they hide no loss.
        self.failed_shutdowns: list[str] = []

    async def admit_residents(self) -> None:
        await for_each(RESIDENTS, self._cluster.create_queue)
        await send_all(self._sender, map(self._new_hook, RESIDENTS))
        await self._wait_for_deliveries()

    async def send_to_new_queues(self) -> Comparison:
        async with self._resident_traffic():
            # One at a time, or the dispatcher would lag until the brokers are ready.
            for tenant in self._tenants:
                await self._create_and_send(tenant)
        await self._wait_for_deliveries()

        return await self.compare_hooks(self._tenants)

    async def dead_letter_to_new_queues(self, originals: Contents) -> Comparison:
        async with self._resident_traffic():
            await for_each(self._tenants, self._create_and_dead_letter)
        await self._wait_for_deliveries()

        return Comparison(originals, await self._read(self._tenants, dead_letter_queue))

    async def compare_hooks(self, tenants: list[str]) -> Comparison:
        """Every accepted hook must have been delivered."""
        hooks = self._bed.ledger.hooks.values()
        delivered = {
            tenant: {hook.event_id for hook in hooks if hook.tenant == tenant}
            for tenant in tenants
        }
        return Comparison(delivered, await self._read(tenants, lambda tenant: tenant))

    async def _create_and_send(self, tenant: str) -> None:
        hooks = [self._new_hook(tenant) for _ in range(HOOKS)]
        await self._cluster.create_queue(tenant)
        await send_at_rate(self._sender, hooks, HOOKS_PER_SECOND)

    async def _create_and_dead_letter(self, tenant: str) -> None:
        queue = dead_letter_queue(tenant)
        # A shutdown waits for the open receive.
        policy = {"max_attempts": MAX_ATTEMPTS, "dead_letter": queue, "wait_ms": 200}
        source = self._cluster.source(tenant) | policy
        name = f"worker-{tenant}"
        worker = Worker(self._bed, self._args.worker, source, name, FAILING_HANDLER)

        await self._cluster.create_queue(queue)
        await worker.start()
        await self._cluster.wait_until_settled(tenant)

        try:
            await worker.shut_down()
        except ScenarioError as error:
            self.failed_shutdowns.append(str(error))
        else:
            # A failure prints every log, and hundreds would hide the others.
            (self._bed.directory / f"{name}.log").unlink()

    async def _wait_for_deliveries(self) -> None:
        """Replays dead letters, until the dispatcher has delivered every hook."""
        dispatcher, finished = self._dispatcher, "ankusa_dispatch_deliveries_total"
        async for _ in poll("the dispatcher to deliver every hook", interval=0.5):
            delivered = await dispatcher.metric(finished, result="delivered")
            if delivered >= len(self._bed.ledger.hooks):
                return

            dead = await dispatcher.metric(finished, result="dead_lettered")
            if dead > self.replayed:
                await self._require_only_missing_queues()
                await dispatcher.post("/v1/replays", kind="dlq")
                self.replayed = dead

    async def _require_only_missing_queues(self) -> None:
        groups = (await self._dispatcher.api("GET", "/v1/dlq/groups"))["groups"]
        codes = {group["code"] for group in groups} - {"UnknownTopic", "NoStream"}
        require(not codes, f"the dispatcher dead-lettered hooks with {codes}")

    async def _read(self, tenants: list[str], queue: Callable[[str], str]) -> Contents:
        """Also requires that each message is intact, and in its own tenant's queue."""
        contents: Contents = {tenant: set() for tenant in tenants}

        async def read(tenant: str) -> None:
            for body in await self._cluster.messages(queue(tenant)):
                message = Message.decode(Address(tenant), body)
                self._bed.ledger.record_arrival(message)
                contents[tenant].add(message.event_id)

        await for_each(tenants, read)
        self._bed.ledger.journal.require_no_violations()
        return contents

    def _resident_traffic(self) -> AbstractAsyncContextManager[None]:
        tenants, rate = cycle(RESIDENTS), self._args.rate
        return traffic([self._sender], lambda _: self._new_hook(next(tenants)), rate)

    def _new_hook(self, tenant: str) -> Hook:
        body = {"key": f"key{next(self._keys)}", "id": random_id()}
        return Hook(tenant, body=json.dumps(body).encode())


def dead_letter_queue(tenant: str) -> str:
    return f"{tenant}-dead"


async def for_each(
    tenants: Iterable[str], action: Callable[[str], Awaitable[None]]
) -> None:
    """Runs `action` for CONCURRENCY tenants at a time."""
    remaining = iter(tenants)

    async def work() -> None:
        for tenant in remaining:
            await action(tenant)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(CONCURRENCY):
            tasks.create_task(work())


async def run_onboarding(broker: str, args: Namespace, table: Table) -> None:
    async with testbed(args.dispatcher) as bed:
        cluster = await CLUSTERS[broker].start(bed)
        store = await create_store(bed, args.store)
        sink = cluster.sink("{tenant_id}") | {"ordering_key": {"json": "key"}}
        dispatcher = await Node.start(
            bed, configuration(store.url, main=sink), "dispatcher"
        )
        onboarding = Onboarding(bed, cluster, dispatcher, args)
        await onboarding.admit_residents()

        hooks = await onboarding.send_to_new_queues()
        table.row(broker, "new", *hooks.figures())
        dead_letters = await onboarding.dead_letter_to_new_queues(hooks.stored)
        table.row(broker, "dead-letter", *dead_letters.figures())
        residents = await onboarding.compare_hooks(RESIDENTS)
        table.row(broker, "resident", *residents.figures())
        print(f"{onboarding.replayed} hooks found no queue at first, and were replayed")

        missing = hooks.missing | residents.missing
        require(not missing, f"{broker} lacks delivered hooks: {missing}")
        missing = dead_letters.missing
        require(not missing, f"{broker} lacks dead letters of settled hooks: {missing}")
        require(not onboarding.failed_shutdowns, "; ".join(onboarding.failed_shutdowns))


async def run(args: Namespace) -> None:
    table = Table("broker", "kind", "queues", "confirmed", "missing", "in queues")
    for broker in args.sinks:
        await run_onboarding(broker, args, table)
