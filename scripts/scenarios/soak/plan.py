"""The time scales of a run, in seconds. They shrink with its duration."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Plan:
    duration: int

    @property
    def is_judged(self) -> bool:
        """Whether resources and the checks that depend on speed can fail the run.

        A shorter run ends while caches are filling, and may be on a starved machine.
        """
        return self.duration >= 15 * 60

    @property
    def crash_phase(self) -> float:
        """Nodes are killed for this long at the start, and again at the end."""
        return 0.15 * self.duration

    @property
    def keep(self) -> int:
        return min(max(self.duration // 30, 10), 120)

    @property
    def dedupe_ttl(self) -> int:
        """Keys outlive their hooks."""
        return max(2 * self.keep, 30)

    @property
    def fault(self) -> float:
        """The longest planned fault of a destination."""
        return min(self.duration / 40, 20)

    @property
    def slow_response(self) -> float:
        return min(max(self.fault / 4, 2), 5)

    @property
    def pause(self) -> float:
        """The mean time between two faults, operations or kills."""
        return min(self.duration / 40, 30)

    @property
    def sample_interval(self) -> float:
        return min(self.duration / 60, 5)
