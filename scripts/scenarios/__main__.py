"""Command line of the scenarios."""

import argparse
import asyncio
import importlib
import os
import pkgutil
import signal
import subprocess
import sys
from pathlib import Path

from .harness.checks import ScenarioError
from .harness.options import REPOSITORY, executable

# Every other module of this package is a scenario, with `add_arguments` and `run`.
SCENARIOS = {
    module.name: importlib.import_module(f".{module.name}", __package__)
    for module in pkgutil.iter_modules([str(Path(__file__).parent)])
    if module.name not in ("__main__", "harness")
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/scenarios.sh",
        description="Runs a scenario. Fails on a violated guarantee, never on speed.",
    )
    commands = parser.add_subparsers(dest="name", metavar="NAME", required=True)
    for name, scenario in SCENARIOS.items():
        description = scenario.__doc__ or name
        command = commands.add_parser(
            name,
            help=description.splitlines()[0],
            description=description,
            formatter_class=argparse.RawDescriptionHelpFormatter,
        )
        command.add_argument(
            "--dispatcher",
            type=executable,
            metavar="PATH",
            help="binary to test (default: build the release binary)",
        )
        scenario.add_arguments(command)
    return parser.parse_args()


def build_release(args: argparse.Namespace) -> Path:
    build = ["cargo", "build", "--quiet", "--release", "--package", "dispatcher"]
    if "worker" in args and not args.worker:
        build += ["--package", "worker"]
    if "kafka" in getattr(args, "sinks", ()):
        build += ["--features", "kafka"]
    subprocess.run(build, cwd=REPOSITORY, check=True)
    target = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
    return target / "release/dispatcher"


async def run(args: argparse.Namespace) -> None:
    scenario = asyncio.create_task(SCENARIOS[args.name].run(args))
    # Cancellation stops the nodes and servers that the scenario started.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, scenario.cancel)
    await scenario


def first_error(error: BaseException) -> BaseException:
    """Each nested task group adds a level."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def main() -> None:
    args = parse_arguments()
    args.dispatcher = args.dispatcher or build_release(args)
    print(f"{args.name} on {args.store}")
    try:
        asyncio.run(run(args))
    except* ScenarioError as errors:
        sys.exit(f"{args.name} on {args.store} failed: {first_error(errors)}")
    except* (asyncio.CancelledError, KeyboardInterrupt):
        sys.exit(f"{args.name} was interrupted")
    print(f"passed; load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} CPUs")


if __name__ == "__main__":
    main()
