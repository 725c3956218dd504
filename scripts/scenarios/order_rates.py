"""The rate at which sinks that keep order receive a backlog.

With `--checks healthy`, the hooks have 1, 20 or distinct ordering keys. The targets are 0.9
times the rate of `--baseline`, and no more bytes written to the store (on PostgreSQL, to its
WAL). With `--checks blocked`, one key of 20 always fails at a FIFO queue, and its hooks are
the oldest. The target is that the others keep 0.9 times their rate. `first arrival` includes
the time in which the node sets the failing key's hooks aside.

Each figure is the best of the rounds. SQS is a mock; NATS and Kafka are real servers. For
Kafka, run under scripts/with_kafka.sh, with binaries that have the feature `kafka`.

Fails if a hook is lost or overtaken.
"""

import asyncio
import hashlib
import json
import time
import uuid
from argparse import ArgumentParser, Namespace
from dataclasses import dataclass
from pathlib import Path

from .harness.checks import poll
from .harness.destination import Destination, Fault, Reply, SinkKind
from .harness.ledger import EVENT_HEADER, Address, Hook
from .harness.link import ORDERED_SINKS, Link
from .harness.node import Node, configuration
from .harness.options import add_baseline, add_sinks, add_size, add_store
from .harness.report import Table, milliseconds, ratio, verdict
from .harness.store import PostgresStore, Store, StoreKind, create_store
from .harness.testbed import Testbed, testbed

TARGET = 0.9
FAILING_BODY = b'{"key": "failing"}'
ROWS_PER_STATEMENT = 500


@dataclass(frozen=True)
class Case:
    kind: str
    hooks: int
    keys: int
    failing_hooks: int = 0


@dataclass(frozen=True)
class Measurement:
    rate: float
    first_arrival: float
    bytes_per_hook: float


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, StoreKind.SQLITE, StoreKind.POSTGRES)
    add_sinks(parser, *ORDERED_SINKS)
    add_baseline(parser, required=False)
    checks = ["healthy", "blocked"]
    parser.add_argument("--checks", choices=checks, nargs="+", default=checks)
    add_size(parser, "--hooks", 10_000, "pending hooks; a tenth for one FIFO group")
    add_size(parser, "--failing-hooks", 100_000, "pending hooks of the failing key")
    add_size(parser, "--round-trip-ms", 20, "delay of the destination's responses")
    add_size(parser, "--rounds", 2, "trials of each case")


async def load(store: Store, hooks: list[Hook]) -> None:
    """Stores pending hooks much faster than a sender could post them."""
    now = round(time.time() * 1000)
    rows = []
    for index, hook in enumerate(hooks):
        request = {
            "received_at": now,
            "method": "POST",
            "path": "/webhooks/acme/main",
            "headers": [[EVENT_HEADER, hook.event_id]],
            "sha256": hashlib.sha256(hook.body).hexdigest(),
        }
        hook_id, body = store.blob(uuid.uuid4().bytes), store.blob(hook.body)
        rows.append(
            f"({(now << 20) + index}, {hook_id}, {now}, 'main', 'acme', "
            f"'{json.dumps(request)}', {body})"
        )

    statements = (
        "INSERT INTO hooks(seq, id, kept_at, source, tenant, request, body) "
        f"VALUES {', '.join(rows[start : start + ROWS_PER_STATEMENT])};"
        for start in range(0, len(rows), ROWS_PER_STATEMENT)
    )
    await store.load(f"""
        {"".join(statements)}
        INSERT INTO deliveries(hook, sink, tenant, state, due, attempts)
        SELECT seq, 'main', tenant, 0, kept_at, 0 FROM hooks;
    """)


async def bytes_written(store: Store, node: Node) -> int:
    if isinstance(store, PostgresStore):
        [position] = await store.server.query("SELECT pg_current_wal_lsn() - '0/0'")
        return int(position)
    return node.process_counter("io", "write_bytes")


async def start_link(bed: Testbed, case: Case, round_trip: float) -> Link:
    if not case.failing_hooks:
        return await Link.to_new_sink(bed, case.kind, Address(), round_trip)
    queue = await Destination.start(bed)
    queue.faults.append(Fault(Reply.FAIL, lambda it: it.body == FAILING_BODY))
    return await Link.start(bed, queue.sink(SinkKind.SQS_FIFO), round_trip)


async def measure(args: Namespace, binary: Path, case: Case) -> Measurement:
    async with testbed(binary) as bed:
        store = await create_store(bed, args.store)
        link = await start_link(bed, case, args.round_trip_ms / 1000)
        sink = link.sink | {"ordering_key": {"json": "key"}}
        node = await Node.start(bed, configuration(store.url, main=sink))
        await node.post("/v1/sinks/main/pause")
        await node.shut_down()

        keys = (f"key-{index % case.keys}" for index in range(case.hooks))
        hooks = [
            Hook("acme", key=it, body=f'{{"key": "{it}"}}'.encode()) for it in keys
        ]
        for hook in hooks:
            bed.ledger.record_send(hook)
        failing = [Hook("acme", body=FAILING_BODY) for _ in range(case.failing_hooks)]
        await load(store, failing + hooks)
        await node.restart()
        # A starting node indexes the hooks, which is not part of their delivery.
        await asyncio.sleep(2)

        written, resumed_at = await bytes_written(store, node), time.monotonic()
        await node.resume("main")
        first_at = await wait_for_deliveries(node, 1)
        last_at = await wait_for_deliveries(node, case.hooks)
        await bed.ledger.verify()
        written = await bytes_written(store, node) - written
        rate = case.hooks / (last_at - first_at)
        return Measurement(rate, first_at - resumed_at, written / case.hooks)


async def wait_for_deliveries(node: Node, count: int) -> float:
    """Asks the node, because the scenario's own consumers can fall behind it."""
    async for _ in poll(f"{count} deliveries", interval=0.02):
        if await node.metric("ankusa_dispatch_deliveries_total") >= count:
            break
    return time.monotonic()


async def best_of(args: Namespace, *trials: tuple[Path, Case]) -> list[Measurement]:
    """Alternates the trials, so that they share the machine's noise."""
    rounds = [
        [await measure(args, *trial) for trial in trials] for _ in range(args.rounds)
    ]
    return [max(each, key=lambda it: it.rate) for each in zip(*rounds, strict=True)]


async def check_healthy(args: Namespace) -> None:
    table = Table("sink", "keys", "hooks/s", "of baseline", "target", "written")
    binaries = [args.dispatcher, *([args.baseline] if args.baseline else [])]
    for kind in args.sinks:
        for keys in (1, 20, args.hooks):
            is_one_group = kind == SinkKind.SQS_FIFO and keys == 1
            case = Case(kind, args.hooks // (10 if is_one_group else 1), keys)
            own, *others = await best_of(args, *((it, case) for it in binaries))
            comparison = ["-", "-", "-"]
            for old in others:
                comparison = [
                    ratio(own.rate, old.rate),
                    verdict(own.rate >= TARGET * old.rate),
                    ratio(own.bytes_per_hook, old.bytes_per_hook),
                ]
            table.row(kind, keys, round(own.rate), *comparison)


async def check_blocked(args: Namespace) -> None:
    table = Table("failing hooks", "hooks/s", "of healthy", "target", "first arrival")
    sizes = (0, args.failing_hooks)
    cases = [Case(SinkKind.SQS_FIFO, args.hooks, 19, size) for size in sizes]
    results = await best_of(args, *((args.dispatcher, case) for case in cases))
    for size, result in zip(sizes, results, strict=True):
        table.row(
            size,
            round(result.rate),
            ratio(result.rate, results[0].rate),
            verdict(result.rate >= TARGET * results[0].rate),
            milliseconds(result.first_arrival),
        )


async def run(args: Namespace) -> None:
    if "healthy" in args.checks:
        await check_healthy(args)
    if "blocked" in args.checks:
        await check_blocked(args)
