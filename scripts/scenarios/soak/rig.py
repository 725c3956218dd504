"""The parts of a run, as faults and operations use them."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ..harness.checks import poll
from .audit import Audit, Event
from .cluster import Cluster
from .endpoints import Endpoints
from .journal import Journal, Rule
from .plan import Plan
from .provider import Provider

Step = Callable[["Rig"], Awaitable[None]]


@dataclass(frozen=True)
class Rig:
    plan: Plan
    journal: Journal
    audit: Audit
    endpoints: Endpoints
    cluster: Cluster
    provider: Provider
    rng: random.Random

    async def perform(self, step: Step) -> None:
        name = step.__name__.replace("_", " ")
        self.journal.note(name)
        with self.journal.checking(Rule.OPERATION, name):
            await step(self)
            self.journal.counts[name] += 1

    async def pause(self) -> None:
        await asyncio.sleep(self.plan.pause * self.rng.uniform(0.5, 1.5))


async def wait_until(condition: Callable[[], object], goal: str) -> None:
    async for _ in poll(goal):
        if condition():
            return


async def wait_until_finished(events: list[Event]) -> None:
    for event in events:
        async for _ in poll(f"{event} to finish at {event.pending_sinks}"):
            if not event.pending_sinks:
                break
