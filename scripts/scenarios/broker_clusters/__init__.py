"""A dispatcher and workers on a three-node NATS or Kafka cluster.

faults: Under steady traffic, the broker's nodes get a rolling restart, then each is killed
in turn, and then each of two workers is restarted. The programs have their default
settings, except that the workers dead-letter a message after five attempts. Fails if a hook
is lost, altered or dead-lettered, if delivery does not resume while a killed node or a
stopped worker is down, or if a program does not become healthy again.

onboarding: Under steady traffic, each new tenant gets a topic or stream, and sends to it at
once. Each then gets a dead-letter queue, and at once a worker whose command always fails.
Fails if a hook that the dispatcher has delivered is not in the tenant's queue, if one that
the worker has settled is not among the dead letters, or if a worker exits with an error.
"""

from argparse import ArgumentParser, Namespace

from ..harness.checks import require
from ..harness.clusters import CLUSTERS
from ..harness.options import add_sinks, add_size, add_store, executable
from ..harness.store import StoreKind
from . import faults, onboarding

CHECKS = {"faults": faults.run, "onboarding": onboarding.run}


def add_arguments(parser: ArgumentParser) -> None:
    add_store(parser, *StoreKind)
    add_sinks(parser, *CLUSTERS)
    parser.add_argument(
        "--checks", choices=CHECKS, nargs="+", default=CHECKS, help="default: all"
    )
    add_size(parser, "--rate", 10, "hooks per second of the steady traffic")
    add_size(parser, "--topics", 200, "new tenants in `onboarding`")
    parser.add_argument(
        "--worker",
        type=executable,
        metavar="PATH",
        help="binary of the workers (default: `worker` beside the dispatcher)",
    )
    parser.add_argument(
        "--second-worker",
        type=executable,
        metavar="PATH",
        help="another binary for the second worker in `faults`, such as an earlier release",
    )


async def run(args: Namespace) -> None:
    args.worker = args.worker or args.dispatcher.with_name("worker")
    require(args.worker.is_file(), f"{args.worker} does not exist; pass --worker")

    for name in args.checks:
        await CHECKS[name](args)
