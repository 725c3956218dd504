"""Samples of memory, descriptors and disk use, and the check that they stay flat."""

import csv
import statistics
import time
from collections import defaultdict
from dataclasses import dataclass
from typing import TextIO

from ..harness.journal import Journal, Rule
from ..harness.report import MIB
from .cluster import Cluster

MAX_GROWTH = 1.1


@dataclass(frozen=True)
class Gauge:
    name: str
    # Allowed in addition to MAX_GROWTH: allocators, pools and files grow in steps.
    allowance: float


MEMORY = Gauge("RSS in MiB", 4)
DESCRIPTORS = Gauge("descriptors", 8)
DISK = Gauge("size in MiB", 2)


class Resources:
    def __init__(self, output: TextIO) -> None:
        # Only samples between the crash phases are judged: a restart hides a leak.
        self.is_steady = False
        self._series: dict[tuple[str, Gauge], list[float]] = defaultdict(list)
        self._started_at = time.monotonic()
        self._csv = csv.writer(output)
        self._csv.writerow(["seconds", "steady", "subject", "gauge", "value"])

    async def sample(self, cluster: Cluster) -> None:
        for node in cluster.nodes:
            resident = node.process_counter("status", "VmRSS") * 1024
            self.record(node.name, MEMORY, resident / MIB)
            self.record(node.name, DESCRIPTORS, node.descriptors())
        self.record("store", DISK, await cluster.database.size() / MIB)

    def record(self, subject: str, gauge: Gauge, value: float) -> None:
        elapsed = round(time.monotonic() - self._started_at)
        self._csv.writerow(
            [elapsed, self.is_steady, subject, gauge.name, f"{value:.1f}"]
        )
        if self.is_steady:
            self._series[subject, gauge].append(value)

    def report(self, journal: Journal, is_judged: bool) -> None:
        """Compares the last quarter with the second. Caches fill during the first."""
        caveat = "" if is_judged else " (too short to be judged)"
        journal.note(f"medians of the four quarters of the steady phase{caveat}:")
        for (subject, gauge), values in self._series.items():
            medians = _quarter_medians(values)
            text = f"{subject} {gauge.name}: " + ", ".join(f"{m:.1f}" for m in medians)
            is_flat = medians[3] <= medians[1] * MAX_GROWTH + gauge.allowance
            journal.judge(Rule.RESOURCES, is_flat or not is_judged, text)


def _quarter_medians(values: list[float]) -> list[float]:
    length = max(len(values) // 4, 1)
    starts = (len(values) * quarter // 4 for quarter in range(4))
    return [statistics.median(values[start : start + length]) for start in starts]
