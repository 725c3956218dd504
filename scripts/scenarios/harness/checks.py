"""Conditions that fail a scenario."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable

# Seconds without progress after which a scenario is stuck: several node leases.
STALL_TIMEOUT = 90


class ScenarioError(Exception):
    """A guarantee was violated, or the scenario could not be set up."""


def require(condition: bool, failure: str) -> None:
    if not condition:
        raise ScenarioError(failure)


async def poll(
    goal: str, timeout: float = STALL_TIMEOUT, interval: float = 0.1
) -> AsyncIterator[None]:
    """Yields until the caller leaves the loop, and fails after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        yield
        await asyncio.sleep(interval)
    raise ScenarioError(f"timed out after {timeout} s waiting for {goal}")


async def wait_until(condition: Callable[[], object], goal: str) -> None:
    async for _ in poll(goal):
        if condition():
            return
