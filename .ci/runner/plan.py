"""The stages, and the selection of them that a run's arguments name."""

import tomllib
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path

DIRECTORY = Path(__file__).resolve().parent.parent
DEFAULT_GROUP = "default"
FULL_GROUP = "full"


@dataclass(frozen=True)
class Stage:
    name: str
    about: str
    groups: Sequence[str] = (DEFAULT_GROUP,)
    is_build: bool = False
    is_exclusive: bool = False
    calls_cargo: bool = False
    after: Sequence[str] = ()
    needs: Sequence[str] = ()


@dataclass(frozen=True)
class Plan:
    # Each stage is listed after those that it depends on.
    stages: Sequence[Stage]
    max_compiled_units: int

    @staticmethod
    def load() -> "Plan":
        table = tomllib.loads((DIRECTORY / "plan.toml").read_text())
        stages = [Stage(name, **keys) for name, keys in table["stages"].items()]
        return Plan(stages, table["max_compiled_units"])

    def names(self) -> list[str]:
        groups = {group for stage in self.stages for group in stage.groups}
        return sorted(groups) + [stage.name for stage in self.stages]

    def select(self, names: Collection[str]) -> list[Stage]:
        """Returns the named stages and groups, with the stages that they depend on."""
        wanted = set(names)
        if FULL_GROUP in wanted:
            wanted.add(DEFAULT_GROUP)

        selected = []
        for stage in reversed(self.stages):
            if not wanted.isdisjoint([stage.name, *stage.groups]):
                wanted.update(stage.after)
                selected.append(stage)
        return selected[::-1]

    def is_full(self, names: Collection[str]) -> bool:
        """Returns whether a run with these stages is a run of the group `full`."""
        return all(stage.name in names for stage in self.select([FULL_GROUP]))
