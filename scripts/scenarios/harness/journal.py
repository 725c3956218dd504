"""Progress and violations, written as they occur."""

import time
import traceback
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import TextIO

from .checks import ScenarioError, require

MAX_REPORTS_PER_RULE = 50


class Rule(StrEnum):
    CONSERVATION = "conservation"
    INTEGRITY = "integrity"
    DESTINATION = "destination"
    ORDER = "order"
    ONCE = "once"
    DEDUPLICATION = "deduplication"
    CONTAINMENT = "containment"
    BACKPRESSURE = "backpressure"
    RECOVERY = "recovery"
    AVAILABILITY = "availability"
    TRAFFIC = "traffic"
    RETENTION = "retention"
    RESOURCES = "resources"
    LOGS = "logs"
    OPERATION = "operation"


class Journal:
    """A violation does not end the run, so that one run finds every fault it can."""

    def __init__(
        self, label: str, *outputs: TextIO, excused: Collection[Rule] = ()
    ) -> None:
        self.violations: Counter[Rule] = Counter()
        self.counts: Counter[str] = Counter()
        self._first_violation = ""
        self._excused = excused
        self._label = label
        self._outputs = outputs

    def note(self, text: str) -> None:
        # In UTC, like the logs of the nodes.
        now = time.strftime("%H:%M:%S", time.gmtime())
        for output in self._outputs:
            print(now, self._label, text, file=output, flush=True)

    def violation(self, rule: Rule, text: str) -> None:
        if rule in self._excused:
            return
        self._first_violation = self._first_violation or text
        self.violations[rule] += 1
        if self.violations[rule] <= MAX_REPORTS_PER_RULE:
            self.note(f"VIOLATION of {rule}: {text}")

    def require_no_violations(self) -> None:
        counts = ", ".join(f"{n} of {rule}" for rule, n in self.violations.items())
        require(not counts, f"violations: {counts}; the first: {self._first_violation}")

    def judge(self, rule: Rule, is_met: bool, measurement: str) -> None:
        if is_met:
            self.note(f"  {measurement}")
        else:
            self.violation(rule, measurement)

    @contextmanager
    def checking(self, rule: Rule, activity: str) -> Iterator[None]:
        """Records an exception as a violation of `rule`."""
        try:
            yield
        except ScenarioError as error:
            self.violation(rule, f"{activity}: {error}")
        except Exception:  # noqa: BLE001
            self.violation(rule, f"{activity}: {traceback.format_exc()}")
