"""Lookups as the store grows, and what a dashboard and a search cost ingest.

The stores are loaded with SQL, so the node indexes them as it does after an upgrade.
Lookups alternate between a small and a large store. The large one then ingests at full
speed, with and without the dashboard's requests and a body search.

Fails if a lookup does not find exactly its hook, or a search finds an absent text.
"""

import asyncio
import json
import random
import statistics
import time
from argparse import ArgumentParser, Namespace
from collections import defaultdict
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from .harness.checks import require
from .harness.ledger import Hook
from .harness.node import Node, configuration
from .harness.options import add_size, add_store
from .harness.report import Table, milliseconds, ratio, verdict
from .harness.senders import HttpSender
from .harness.store import StoreKind, create_store, insert_hooks, wait_until_indexed
from .harness.testbed import Testbed, testbed

TENANTS = 1000
CONNECTIONS = 64
HOUR_MS = 3_600_000
BODY = json.dumps({"type": "order.created", "note": "x" * 1000}).encode()
# Everything that the dashboard's views poll, requested here once a second.
DASHBOARD_PATHS = ["/v1/sinks?limit=100", "/v1/series?period=1h", "/v1/hooks?limit=50"]


@dataclass(frozen=True)
class Subject:
    node: Node
    hooks: int


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_size(parser, "--small", 10_000, "hooks in the small store")
    add_size(parser, "--large", 1_000_000, "hooks in the large store")
    add_size(parser, "--lookups", 200, "lookups of each kind in each store")
    add_size(parser, "--rounds", 6, "pairs of ingest measurements")
    add_size(parser, "--seconds", 5, "length of each ingest measurement")


async def prepare(bed: Testbed, args: Namespace, hooks: int) -> Subject:
    store = await create_store(bed, args.store)
    config = configuration(store.url, main={"kind": "log"})
    if args.store == StoreKind.SQLITE:
        # Only a node creates the tables.
        await (await Node.start(bed, config)).kill()
    start = int(time.time() * 1000) - HOUR_MS
    await store.load(
        insert_hooks(store, hooks, start, HOUR_MS, tenants=TENANTS, body=BODY)
    )
    node = await Node.start(bed, config)
    started_at = time.monotonic()
    await wait_until_indexed(store)
    print(f"indexed {hooks} hooks in {time.monotonic() - started_at:.0f} s")
    return Subject(node, hooks)


async def search(node: Node, **query: str) -> Any:
    return await node.api("GET", f"/v1/hooks?{urlencode(query)}")


async def look_up(subject: Subject) -> dict[str, float]:
    """Finds a random hook. Returns the seconds that each kind of lookup took."""
    key = f"order-{random.randrange(subject.hooks)}"
    started_at = time.monotonic()
    found = (await search(subject.node, key=key))["entries"]
    found_at = time.monotonic()
    require([hook["dedupe_key"] for hook in found] == [key], f"{key} was not found")
    await subject.node.request("GET", f"/v1/hooks/{found[0]['id']}")
    return {"key": found_at - started_at, "id": time.monotonic() - found_at}


async def compare_lookups(small: Subject, large: Subject, count: int) -> None:
    times: dict[Subject, list[dict[str, float]]] = defaultdict(list)
    for _ in range(count):
        for subject in (small, large):
            times[subject].append(await look_up(subject))
    table = Table(
        "median by", f"{small.hooks} hooks", f"{large.hooks} hooks", "ratio", "<= 2 x"
    )
    for kind in ("id", "key"):
        few, many = (
            statistics.median(lookup[kind] for lookup in times[subject])
            for subject in (small, large)
        )
        is_met = verdict(many <= 2 * few)
        table.row(kind, milliseconds(few), milliseconds(many), ratio(many, few), is_met)


async def ingest(bed: Testbed, node: Node, seconds: int) -> float:
    """Sends as fast as possible. Returns hooks per second."""
    sender = HttpSender(bed, node)
    started_at, earlier = time.monotonic(), len(bed.ledger.hooks)

    async def connection() -> None:
        while time.monotonic() < started_at + seconds:
            await sender.send(Hook(f"tenant-{random.randrange(TENANTS)}", body=BODY))

    await asyncio.gather(*(connection() for _ in range(CONNECTIONS)))
    return (len(bed.ledger.hooks) - earlier) / (time.monotonic() - started_at)


async def watch_dashboard(node: Node) -> None:
    while True:
        requests = (node.request("GET", path) for path in DASHBOARD_PATHS)
        await asyncio.gather(asyncio.sleep(1), *requests)


async def search_bodies(node: Node) -> None:
    position: dict[str, str] = {}
    while True:
        page = await search(node, text="no such order", **position)
        require(not page["entries"], "a search found a text that no body has")
        position = {"cursor": page["next_cursor"]} if page["next_cursor"] else {}


async def ingest_observed(bed: Testbed, node: Node, seconds: int) -> float:
    async with asyncio.TaskGroup() as tasks:
        dashboard = tasks.create_task(watch_dashboard(node))
        scan = tasks.create_task(search_bodies(node))
        rate = await ingest(bed, node, seconds)
        dashboard.cancel()
        scan.cancel()
    return rate


async def compare_ingest(bed: Testbed, node: Node, args: Namespace) -> None:
    await ingest(bed, node, args.seconds)
    table = Table("alone", "with dashboard and search", "ratio")
    ratios = []
    order = [ingest, ingest_observed]
    for _ in range(args.rounds):
        rates = {}
        for measure in order:
            await node.wait_until_drained()
            rates[measure] = await measure(bed, node, args.seconds)
        # The store grows, so neither may always go first.
        order.reverse()
        alone, observed = rates[ingest], rates[ingest_observed]
        table.row(f"{alone:.0f}/s", f"{observed:.0f}/s", ratio(observed, alone))
        ratios.append(observed / alone)
    median = statistics.median(ratios)
    print(f"median {median:.2f} x; at least 0.9 x: {verdict(median >= 0.9)}")


async def run(args: Namespace) -> None:
    async with testbed(args.dispatcher) as bed:
        large = await prepare(bed, args, args.large)
        async with testbed(args.dispatcher) as small_bed:
            small = await prepare(small_bed, args, args.small)
            await compare_lookups(small, large, args.lookups)
        await compare_ingest(bed, large.node, args)
