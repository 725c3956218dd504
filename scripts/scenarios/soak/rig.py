"""The parts of a run, as faults and operations use them."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ..harness.destination import Destination
from ..harness.journal import Journal, Rule
from ..harness.ledger import Ledger
from .cluster import Cluster
from .plan import Plan
from .provider import Provider

Step = Callable[["Rig"], Awaitable[None]]


@dataclass(frozen=True)
class Rig:
    plan: Plan
    journal: Journal
    ledger: Ledger
    destination: Destination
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
