"""Store size, memory and ingest latency over several retention periods.

One node delivers to SQS. The dedupe TTL and the autovacuum interval are scaled with the
period. Fails if a hook is lost or altered.
"""

import base64
import itertools
import json
from argparse import ArgumentParser, Namespace
from pathlib import Path

from .harness.checks import ScenarioError, require
from .harness.destination import Destination, SinkKind
from .harness.ledger import Hook
from .harness.node import Node, configuration
from .harness.options import REPOSITORY, add_size, add_store, existing_file
from .harness.report import MIB, Table, milliseconds, percentile, ratio, verdict
from .harness.senders import HttpSender, send_at_rate
from .harness.store import PostgresStore, StoreKind, create_store
from .harness.testbed import testbed

TENANTS = 10


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_size(parser, "--periods", 5, "retention periods to run")
    add_size(parser, "--keep", 60, "retention period in seconds")
    add_size(parser, "--rate", 100, "hooks per second")
    parser.add_argument(
        "--payloads",
        type=existing_file,
        default=REPOSITORY / "examples/dispatcher/demo/hooks.ndjson",
        metavar="PATH",
        help="hooks in the format of `dispatcher send` (default: those of the demo)",
    )


def read_bodies(path: Path) -> list[bytes]:
    bodies = []
    for number, line in enumerate(path.read_bytes().splitlines(), 1):
        try:
            match json.loads(line):
                case {"body": str(text)}:
                    bodies.append(text.encode())
                case {"body_base64": str(encoded)}:
                    bodies.append(base64.b64decode(encoded))
                case _:
                    raise ValueError("expected an object with body or body_base64")
        except ValueError as error:
            raise ScenarioError(f"{path}:{number}: {error}") from error
    require(bool(bodies), f"{path} is empty")
    return bodies


async def run(args: Namespace) -> None:
    bodies = itertools.cycle(read_bodies(args.payloads))
    async with testbed(args.dispatcher) as bed:
        destination = await Destination.start(bed)
        store = await create_store(bed, args.store)
        if isinstance(store, PostgresStore):
            # With a real retention period, autovacuum runs many times in each.
            await store.server.configure(
                autovacuum_naptime=f"{max(1, args.keep // 20)}s"
            )
        config = configuration(store.url, main=destination.sink(SinkKind.SQS))
        config["store"]["keep"] = f"{args.keep}s"
        # As with the defaults, dedupe keys live as long as hooks.
        config["sources"]["main"]["dedupe"]["ttl_seconds"] = args.keep
        node = await Node.start(bed, config)
        sender = HttpSender(bed, node)

        table = Table(
            "period", "store", "vs first", "RSS", "vs first", "ingest p99", "vs first"
        )
        sizes, memory, latencies = [], [], []
        for period in range(1, args.periods + 1):
            hooks = [
                Hook(f"tenant-{index % TENANTS}", body=next(bodies))
                for index in range(args.rate * args.keep)
            ]
            await send_at_rate(sender, hooks, args.rate)
            sizes.append(await store.size())
            memory.append(node.process_counter("status", "VmRSS") * 1024)
            latencies.append(percentile((hook.ingest_latency for hook in hooks), 99))
            table.row(
                period,
                f"{sizes[-1] / MIB:.1f} MiB",
                ratio(sizes[-1], sizes[0]),
                f"{memory[-1] / MIB:.1f} MiB",
                ratio(memory[-1], memory[0]),
                milliseconds(latencies[-1]),
                ratio(latencies[-1], latencies[0]),
            )

        await bed.ledger.verify()
        print(
            f"all {len(bed.ledger.hooks)} hooks arrived; {sender.retries} ingest retries"
        )
        is_steady = max(latencies) <= 2 * latencies[0]
        print(f"ingest p99 within 2 x the first period: {verdict(is_steady)}")
