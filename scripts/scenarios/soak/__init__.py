"""An hour of traffic, faults, operations and crashes, audited from outside.

Runs one node on SQLite and three on PostgreSQL. Fails if a hook is lost, altered,
misrouted, out of order or duplicated without a cause; if a fault spreads or delivery does
not recover from it; if expired rows remain; or if a log has a panic, payload or secret.
From 15 minutes, it also fails if ingest is unavailable, traffic is far below the rate, or
memory, descriptors or disk use grow. scripts/scenarios/README.md lists events and checks.
"""

import random
import shutil
import sys
import tempfile
from argparse import ArgumentParser, Namespace
from dataclasses import replace
from pathlib import Path

import aiohttp

from ..harness.checks import ScenarioError
from ..harness.destination import Behavior, Destination
from ..harness.journal import Journal
from ..harness.ledger import Ledger
from ..harness.options import add_size, add_store
from ..harness.store import StoreKind
from ..harness.testbed import Testbed, testbed
from .cluster import Cluster
from .databases import Database, Postgres, Sqlite
from .logs import check_log
from .plan import Plan
from .provider import Provider
from .resources import Resources
from .rig import Rig
from .schedule import soak

# The provider's pool never shrinks, so a large one would look like a descriptor leak.
CONNECTIONS_PER_NODE = 16
BEHAVIOR = Behavior(latency=0.02, failure_rate=0.01, lost_response_rate=0.003)


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_size(parser, "--minutes", 60, "duration")
    add_size(parser, "--rate", 20, "hooks per second")
    parser.add_argument(
        "--seed",
        type=int,
        default=random.randrange(1 << 32),
        metavar="N",
        help="selects the sequence of faults and operations (default: random)",
    )
    parser.add_argument(
        "--output",
        type=Path,
        metavar="DIRECTORY",
        help="for the journal, samples and logs (default: temporary, kept on failure)",
    )


async def assemble(args: Namespace, bed: Testbed, journal: Journal) -> Rig:
    plan = Plan(args.minutes * 60)
    # A build during the run must not change the binary that restarts.
    binary = Path(shutil.copy(args.dispatcher, bed.directory / "dispatcher"))
    ledger = Ledger(journal, plan.dedupe_ttl)
    bed = replace(bed, dispatcher=binary, ledger=ledger)
    destination = await Destination.start(bed, BEHAVIOR)
    destination.rng.seed(f"destination {args.seed}")
    database: Database
    if args.store == StoreKind.POSTGRES:
        database = await Postgres.start(bed, plan)
    else:
        database = Sqlite(bed)
    cluster = Cluster(bed, plan, database, destination)
    await cluster.start()
    rng = random.Random(f"provider {args.seed}")
    connector = aiohttp.TCPConnector(limit_per_host=CONNECTIONS_PER_NODE)
    http = aiohttp.ClientSession(connector=connector, timeout=bed.http.timeout)
    await bed.cleanup.enter_async_context(http)
    provider = Provider(http, cluster, ledger, journal, plan, rng)
    return Rig(
        plan, journal, ledger, destination, cluster, provider, random.Random(args.seed)
    )


def conclude(rig: Rig) -> None:
    journal = rig.journal
    for node in rig.cluster.nodes:
        with node.log.open(errors="replace") as lines:
            check_log(journal, node.log.name, lines)
    journal.note("totals:")
    for name, count in journal.counts.most_common():
        journal.note(f"{count:9} {name}")
    journal.require_no_violations()


async def run(args: Namespace) -> None:
    output: Path = args.output or Path(tempfile.mkdtemp(prefix="soak-"))
    try:
        output.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ScenarioError(f"--output: {error}") from error
    with (
        (output / "journal.txt").open("w") as notes,
        (output / "samples.csv").open("w", buffering=1, newline="") as samples,
    ):
        journal = Journal(args.store, sys.stdout, notes)
        async with testbed(args.dispatcher) as bed:
            journal.note(f"seed {args.seed}; running in {bed.directory}")
            journal.note(f"the journal, samples and logs go to {output}")
            try:
                rig = await assemble(args, bed, journal)
                await soak(rig, Resources(samples), args.rate)
                conclude(rig)
            finally:
                for pattern in ("*.log", "*/*.log"):
                    for log in bed.directory.glob(pattern):
                        shutil.copy(log, output)
    if not args.output:
        shutil.rmtree(output)
