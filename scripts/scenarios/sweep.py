"""Reads of an idle node as stored hooks and old dead letters accumulate.

One hook expires per second in every store, so each retention sweep has the same work.
The figures include the node's polling: `rchar` on SQLite, and the table and index blocks
accessed, cached or not, on PostgreSQL.

Fails if an expired hook is not deleted, or a dead letter or an unexpired hook is.
"""

import asyncio
import time
import uuid
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass

from .harness.checks import poll, require
from .harness.node import Node, configuration
from .harness.options import add_size, add_store
from .harness.report import MIB, Table, ratio
from .harness.store import (
    State,
    Store,
    StoreKind,
    create_store,
    insert_hooks,
    wait_until_indexed,
)
from .harness.testbed import testbed

SECOND_MS = 1000
HOUR_MS = 3600 * SECOND_MS
DAY_MS = 24 * HOUR_MS
KEEP_HOURS = 2
FIRST_PASS_TIMEOUT = 900
# PostgreSQL publishes an idle session's statistics within 10 seconds.
STATISTICS_DELAY = 11


@dataclass(frozen=True)
class Case:
    hooks: int
    dead_letters: int = 0


@dataclass(frozen=True)
class Reads:
    first_pass: int
    idle: int


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_size(parser, "--hooks", 20_000, "delivered hooks in the smallest store")
    add_size(parser, "--dead-letters", 1_000_000, "dead letters past retention")
    add_size(parser, "--seconds", 60, "length of the measurement")


async def seed(store: Store, case: Case) -> uuid.UUID:
    """Fills the store. Returns an expired hook that is newer than the dead letters."""
    now = int(time.time() * SECOND_MS)
    cutoff = now - KEEP_HOURS * HOUR_MS
    marker, marker_at = uuid.uuid4(), now - 2 * DAY_MS
    statements = [
        insert_hooks(store, case.dead_letters, now - 30 * DAY_MS, DAY_MS, State.DEAD),
        insert_hooks(store, 1, marker_at, 0),
        f"UPDATE hooks SET id = {store.blob(marker.bytes)} WHERE seq = {marker_at << 20};",
        insert_hooks(store, HOUR_MS // SECOND_MS, cutoff, HOUR_MS),
        insert_hooks(store, case.hooks, now - HOUR_MS, HOUR_MS),
    ]
    await store.load("".join(statements))
    return marker


async def measure(args: Namespace, case: Case) -> Reads:
    async with testbed(args.dispatcher) as bed:
        store = await create_store(bed, args.store)
        config = configuration(store.url, main={"kind": "log"})
        config["store"]["keep"] = f"{KEEP_HOURS}h"
        if args.store == StoreKind.SQLITE:
            # Only a node creates the tables.
            await (await Node.start(bed, config)).kill()
        marker = await seed(store, case)

        node = await Node.start(bed, config)
        async for _ in poll("the first sweep", FIRST_PASS_TIMEOUT, interval=1):
            if await node.status(f"/v1/hooks/{marker}") == 404:
                break
        await wait_until_indexed(store)
        await asyncio.sleep(STATISTICS_DELAY)
        first_pass = await store.bytes_read(node)
        await asyncio.sleep(args.seconds)
        idle = await store.bytes_read(node) - first_pass

        await node.kill()
        dead = await store.count(
            f"hooks JOIN deliveries ON hook = seq AND state = {State.DEAD}"
        )
        require(dead == case.dead_letters, f"{dead} dead letters remain of {case}")
        delivered = await store.count("hooks") - dead
        require(delivered >= case.hooks, f"{delivered} hooks remain of {case}")
        return Reads(first_pass, idle)


async def run(args: Namespace) -> None:
    cases = [
        Case(args.hooks),
        Case(10 * args.hooks),
        Case(args.hooks, args.dead_letters),
    ]
    # The figures are counters, not times, so the cases can share the machine.
    async with asyncio.TaskGroup() as tasks:
        results = [tasks.create_task(measure(args, case)) for case in cases]

    table = Table(
        "hooks", "dead letters", "startup and first pass", "idle reads", "vs first"
    )
    for case, result in zip(cases, results, strict=True):
        reads = result.result()
        table.row(
            case.hooks,
            case.dead_letters,
            f"{reads.first_pass / MIB:.1f} MiB",
            f"{reads.idle / args.seconds / 1024:.1f} KiB/s",
            ratio(reads.idle, results[0].result().idle),
        )
