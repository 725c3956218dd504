"""The results of a run. They are stored, so that a later run can resume it."""

import json
from collections import Counter
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from pathlib import Path


class Status(StrEnum):
    PASSED = "passed"
    PASSED_EARLIER = "passed earlier"
    PASSED_IN_PARTS = "passed in parts"
    FAILED = "FAILED"
    UNFINISHED = "UNFINISHED"


@dataclass(frozen=True)
class Result:
    status: Status = Status.UNFINISHED
    seconds: float = 0
    # Of the processes that the stage waited for, which excludes PostgreSQL's.
    cpu_seconds: float = 0
    compiled_units: int = 0
    passed_tests: int = 0
    # The number of tests and checks that did not run, by reason.
    skips: dict[str, int] = field(default_factory=dict)
    unlisted_skips: dict[str, int] = field(default_factory=dict)

    @property
    def has_passed(self) -> bool:
        return self.status in (Status.PASSED, Status.PASSED_EARLIER)


# By the name of the stage.
Results = dict[str, Result]


def load(path: Path) -> Results:
    stored = json.loads(path.read_text()) if path.exists() else {}
    return {name: Result(**keys) for name, keys in stored.items()}


def store(results: Results, path: Path) -> None:
    partial = path.with_suffix(".partial")
    partial.write_text(json.dumps({name: asdict(it) for name, it in results.items()}))
    partial.replace(path)


def carried_over(results: Results) -> Results:
    """Returns the stages that have passed, for the summary of a run that resumes them."""
    return {
        name: Result(
            Status.PASSED_EARLIER, passed_tests=it.passed_tests, skips=it.skips
        )
        for name, it in results.items()
        if it.has_passed
    }


def verdict(results: Results) -> Status:
    if not all(it.has_passed for it in results.values()):
        return Status.FAILED
    # The sources may have changed since.
    if any(it.status == Status.PASSED_EARLIER for it in results.values()):
        return Status.PASSED_IN_PARTS
    return Status.PASSED


def summary(results: Results, status: Status, seconds: float) -> str:
    total = Result(
        status,
        seconds,
        sum(it.cpu_seconds for it in results.values()),
        sum(it.compiled_units for it in results.values()),
        sum(it.passed_tests for it in results.values()),
        dict(sum((Counter(it.skips) for it in results.values()), Counter[str]())),
    )
    row = "{:<16}{:<16}{:>10}{:>8}{:>8}{:>8}{:>8}".format
    lines = [row("stage", "result", "elapsed s", "CPU s", "units", "tests", "skips")]
    for name, it in (results | {"total": total}).items():
        numbers = [it.seconds, it.cpu_seconds, it.compiled_units, it.passed_tests]
        lines.append(row(name, it.status, *map(round, numbers), sum(it.skips.values())))

    lines.append("")
    for name, it in results.items():
        for reason, count in it.skips.items():
            lines.append(f"{name} skipped {count}: {reason}")
        for reason, count in it.unlisted_skips.items():
            lines.append(f"{name} skipped {count}, NOT IN .ci/skips.toml: {reason}")
    return "\n".join(lines)
