"""Runs the checks, and ends with the time and the skips of each stage."""

import fcntl
import os
import signal
import sys
import time
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from . import prerequisites, results
from .execution import Execution
from .plan import DEFAULT_GROUP, DIRECTORY, Plan, Stage
from .results import Status


def parse_arguments(plan: Plan) -> Namespace:
    stages = (
        f"  {stage.name:<16}{stage.about} ({', '.join(stage.groups)})"
        for stage in plan.stages
    )
    parser = ArgumentParser(
        prog=".ci/run",
        description=__doc__,
        epilog="\n".join(["stages (and their groups):", *stages]),
        formatter_class=RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "names",
        nargs="*",
        metavar="NAME",
        help=f"a stage or a group (default: {DEFAULT_GROUP})",
    )
    parser.add_argument(
        "--install",
        action="store_true",
        default=os.environ.get("CI") == "true",
        help="install missing prerequisites, as CI=true does",
    )
    parser.add_argument(
        "--resume",
        action="store_true",
        help="run the stages whose last run did not pass, and the builds that they need",
    )
    args = parser.parse_args()
    if args.resume and args.names:
        parser.error("--resume takes no names")
    for name in args.names:
        if name not in plan.names():
            parser.error(f"unknown stage `{name}`; expected: {' '.join(plan.names())}")
    return args


def require_prerequisites(stages: Sequence[Stage], may_install: bool) -> None:
    names = {name for stage in stages for name in stage.needs}
    missing = prerequisites.missing(names)
    if may_install and not all(it.remedy for it in missing):
        print(f"==== installing {', '.join(it.name for it in missing)}")
        prerequisites.install(missing)
        missing = prerequisites.missing(names)
    if missing:
        lines = [f"  {it.name}: {it.advice()}" for it in missing]
        if not may_install and not all(it.remedy for it in missing):
            lines.append("With --install, .ci/run runs these installation commands.")
        sys.exit("\n".join(["missing prerequisites:", *lines]))


def lock_until_exit(directory: Path) -> None:
    try:
        fcntl.flock(os.open(directory, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another run is using {directory}")


def main() -> int:
    started_at = time.monotonic()
    plan = Plan.load()
    args = parse_arguments(plan)
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
    logs = target / "ci"
    path = logs / "results.json"
    logs.mkdir(parents=True, exist_ok=True)
    lock_until_exit(logs)

    is_whole = not args.names and not args.resume
    # A run of some stages must not hide the failures of others from --resume.
    stored = {} if is_whole else results.load(path)
    names = args.names or [DEFAULT_GROUP]
    if args.resume:
        names = [name for name, result in stored.items() if not result.has_passed]
        if not names:
            sys.exit("no stage is left to resume")
        if unknown := set(names) - set(plan.names()):
            sys.exit(f"cannot resume: the plan has no stage {', '.join(unknown)}")
    stages = plan.select(names)
    require_prerequisites(stages, args.install)

    current = results.carried_over(stored) if args.resume else {}
    current |= {stage.name: results.Result() for stage in stages}
    results.store(stored | current, path)
    # A resumed run has the stages, and therefore the size, of the run that it continues.
    if plan.is_full(current):
        os.environ["TEST_SIZE"] = "full"

    for number in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    execution = Execution([str(DIRECTORY / "stage.sh")], target, logs)
    with suppress(KeyboardInterrupt), closing(execution.run(stages)) as run:
        for progress in run:
            current |= progress
            results.store(stored | current, path)

    status = results.verdict(current)
    advice = []
    if status == Status.FAILED:
        advice.append("To continue after a fix: .ci/run --resume")
    units = sum(result.compiled_units for result in current.values())
    if is_whole and units > plan.max_compiled_units:
        status = Status.FAILED
        advice.append(f".ci/plan.toml allows {plan.max_compiled_units} compiled units")
    print(results.summary(current, status, time.monotonic() - started_at))
    print(*advice, sep="\n")
    return int(status == Status.FAILED)


sys.exit(main())
