"""The checks that the nodes accepted hooks without interruption, and enough of them."""

import time
from array import array
from collections.abc import Callable

from ..harness.journal import Journal, Rule
from ..harness.ledger import Crash
from ..harness.report import milliseconds, percentile

# Seconds after a crash in which nodes and the provider replace their connections.
RECONNECT_TIME = 10
MIN_TRAFFIC_SHARE = 0.5


class Ingest:
    def __init__(
        self,
        journal: Journal,
        crashes: list[Crash],
        is_judged: bool,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._response_times = array("d")
        self._journal = journal
        self._crashes = crashes
        self._is_judged = is_judged
        self._now = clock

    def record_success(self, sent_at: float) -> None:
        if not self._overlaps_crash(sent_at):
            self._response_times.append(self._now() - sent_at)

    def record_failure(self, sent_at: float, failure: str) -> None:
        if self._overlaps_crash(sent_at):
            self._journal.counts["ingest failures during a crash"] += 1
            return
        self._journal.counts["ingest failures without a crash"] += 1
        if self._is_judged:
            text = f"{failure} after {self._now() - sent_at:.1f} s, without a crash"
            self._journal.violation(Rule.AVAILABILITY, text)

    def report(self, accepted: int, planned: float) -> None:
        p50, p99, longest = (
            milliseconds(percentile(self._response_times, percent))
            for percent in (50, 99, 100)
        )
        self._journal.note(
            f"ingest, except crashes: {p50} p50, {p99} p99, {longest} max"
        )
        is_enough = accepted >= planned * MIN_TRAFFIC_SHARE
        text = f"{accepted} of {planned:.0f} planned hooks accepted"
        self._journal.judge(Rule.TRAFFIC, is_enough or not self._is_judged, text)

    def _overlaps_crash(self, sent_at: float) -> bool:
        """Whether a request that ends now did. All listed crashes have begun."""
        return any(sent_at <= c.ended_at + RECONNECT_TIME for c in self._crashes)
