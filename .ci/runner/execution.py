"""Runs stages beside each other."""

import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from . import output
from .plan import Stage
from .results import Result, Results, Status

CHECKS_AT_ONCE = 2
# A stage that hangs must end early enough for its output to be seen. Builds have no limit.
# At the full size, the stage `test` needs almost 40 minutes on two cores.
CHECK_TIMEOUT_SECONDS = 60 * 60
STOP_TIMEOUT_SECONDS = 10
# `cargo test` has released its build lock when it prints this.
TESTS_HAVE_STARTED = b" Running unittests "


class CompiledUnits:
    """Cargo writes a fingerprint whenever it compiles a unit, however it was called."""

    def __init__(self, target: Path) -> None:
        self._target = target
        self._seen = self._fingerprints()

    def _fingerprints(self) -> dict[Path, int]:
        found = {}
        for path in self._target.glob("*/.fingerprint/*/*.json"):
            with suppress(FileNotFoundError):
                found[path] = path.stat().st_mtime_ns
        return found

    def take(self) -> int:
        """Returns the number of units that were compiled since the last call."""
        before, self._seen = self._seen, self._fingerprints()
        return len(self._seen.items() - before.items())


@dataclass
class Job:
    stage: Stage
    process: subprocess.Popen[bytes]
    log: Path
    started_at: float

    def needs_build_lock(self) -> bool:
        return (
            self.stage.calls_cargo and TESTS_HAVE_STARTED not in self.log.read_bytes()
        )

    def send(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def reap(self) -> None:
        """Lets the scripts stop their servers after SIGTERM, and kills what remains."""
        deadline = time.monotonic() + STOP_TIMEOUT_SECONDS
        with suppress(ProcessLookupError):
            while time.monotonic() < deadline:
                self.process.poll()
                os.killpg(self.process.pid, 0)
                time.sleep(0.1)
        self.send(signal.SIGKILL)
        self.process.wait()


class Execution:
    def __init__(self, command: Sequence[str], target: Path, logs: Path) -> None:
        self._command = command
        self._logs = logs
        self._units = CompiledUnits(target)
        self._listed_skips = output.listed_skips()
        self._jobs: list[Job] = []

    def run(self, stages: Sequence[Stage]) -> Generator[Results, None, None]:
        """Yields the results so far whenever a stage ends. A failure stops only the stages after it."""
        results = {stage.name: Result() for stage in stages}
        pending = list(stages)
        try:
            while True:
                waiting: list[Stage] = []
                for stage in pending.copy():
                    if not all(results[name].has_passed for name in stage.after):
                        continue
                    if self._has_room(stage, waiting):
                        pending.remove(stage)
                        self._start(stage)
                    else:
                        waiting.append(stage)
                if not self._jobs:
                    return

                time.sleep(0.2)
                for job in self._jobs.copy():
                    if result := self._poll(job):
                        self._jobs.remove(job)
                        results[job.stage.name] = result
                        yield results
        finally:
            # All at once, so that a second interruption leaves none running.
            for job in self._jobs:
                job.send(signal.SIGTERM)
            for job in self._jobs:
                job.reap()

    def _has_room(self, stage: Stage, waiting: Sequence[Stage]) -> bool:
        """`waiting` has the earlier stages that lack only room. This one must not delay them further."""
        is_building = any(job.stage.is_build for job in self._jobs)
        if stage.is_build:
            return not (
                is_building
                or any(it.calls_cargo for it in waiting)
                or any(job.needs_build_lock() for job in self._jobs)
            )

        if stage.calls_cargo and is_building:
            return False
        if any(it.is_exclusive for it in waiting):
            return False

        checks = [job.stage for job in self._jobs if not job.stage.is_build]
        if any(it.is_exclusive for it in [stage, *checks]):
            return not checks
        return len(checks) < CHECKS_AT_ONCE

    def _start(self, stage: Stage) -> None:
        log = self._logs / f"{stage.name}.log"
        print(f"==== {stage.name} has started; its log is {os.path.relpath(log)}")
        priority = ["chrt", "--idle", "0"] if stage.is_build else []
        with log.open("wb") as file:
            process = subprocess.Popen(
                [*priority, *self._command, f"stage_{stage.name}"],
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                process_group=0,
                env=os.environ | {"CARGO_TERM_COLOR": "never"},
            )
        self._jobs.append(Job(stage, process, log, time.monotonic()))

    def _poll(self, job: Job) -> Result | None:
        seconds = time.monotonic() - job.started_at
        pid, wait_status, usage = os.wait4(job.process.pid, os.WNOHANG)
        if pid:
            job.process.returncode = os.waitstatus_to_exitcode(wait_status)
        elif job.stage.is_build or seconds < CHECK_TIMEOUT_SECONDS:
            return None
        else:
            print(f"==== {job.stage.name} has timed out")
        job.send(signal.SIGTERM)
        job.reap()

        # Beside another stage, a check cannot tell which of the new units are its own.
        is_last = len(self._jobs) == 1
        compiled_units = self._units.take() if job.stage.is_build or is_last else 0

        text = job.log.read_text(errors="replace")
        listed, unlisted = Counter[str](), Counter[str]()
        for reason, count in output.skips(text).items():
            entries = (
                it for it in self._listed_skips if it.covers(job.stage.name, reason)
            )
            if entry := next(entries, None):
                listed[entry.summary] += count
            else:
                unlisted[reason] += count
        has_passed = pid and job.process.returncode == 0 and not unlisted
        status = Status.PASSED if has_passed else Status.FAILED
        print(f"==== {job.stage.name}: {job.stage.about}")
        print(output.without_routine(text).strip())
        print(f"==== {job.stage.name} {status} after {seconds:.0f} s\n")
        return Result(
            status,
            seconds,
            usage.ru_utime + usage.ru_stime,
            compiled_units,
            output.passed_tests(text),
            dict(listed),
            dict(unlisted),
        )
