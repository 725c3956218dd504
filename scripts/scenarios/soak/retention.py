"""The check that the store deletes expired hooks and dedupe keys.

It counts rows, because a leak of small ones barely changes the size of the store.
"""

import asyncio
import time
from bisect import bisect_left
from collections.abc import Sequence

from ..harness.checks import STALL_TIMEOUT
from ..harness.journal import Rule
from ..harness.ledger import Ledger
from .databases import Rows
from .plan import Plan
from .rig import Rig

# Seconds until an expired row is normally deleted. PostgreSQL sweeps about every five,
# and not while a killed leader's lease lasts.
SWEEP_TIME = 25
# The dedupe index rounds expiry up to a minute, and its parts are of different ages.
INDEX_ROUNDING, INDEX_MARGIN = 60, 1.25


async def check_retention(rig: Rig) -> None:
    """Follows the drain. A long run waits until no hook or key may remain."""
    if rig.plan.is_judged:
        await asyncio.sleep(rig.plan.dedupe_ttl + SWEEP_TIME)
    # A late sweep catches up, whereas a leak stays while the limits fall.
    deadline = time.monotonic() + STALL_TIMEOUT
    while True:
        now = time.monotonic()
        rows = await rig.cluster.database.count_rows()
        findings = compare_rows(rows, rig.ledger, rig.plan, now)
        if all(is_met for is_met, _ in findings) or now > deadline:
            break
        await asyncio.sleep(1)
    for is_met, text in findings:
        rig.journal.judge(Rule.RETENTION, is_met, text)


def compare_rows(
    rows: Rows, ledger: Ledger, plan: Plan, now: float
) -> list[tuple[bool, str]]:
    def unexpired(lifetime: int) -> int:
        horizon = now - lifetime - SWEEP_TIME
        return sum(hook.last_seen_at > horizon for hook in ledger.hooks.values())

    counts = [
        ("hooks", rows.hooks, unexpired(plan.keep)),
        ("dedupe keys", rows.keys, unexpired(plan.dedupe_ttl)),
    ]
    if rows.index_entries is not None:
        # Each part of the index keeps the keys that were live when it was last written.
        live = _peak_count(ledger.acceptance_times, plan.dedupe_ttl + INDEX_ROUNDING)
        limit = round(live * INDEX_MARGIN)
        counts.append(("entries of the dedupe index", rows.index_entries, limit))
    return [
        (count <= limit, f"{count} {name} remain, of at most {limit}")
        for name, count, limit in counts
    ]


def _peak_count(times: Sequence[float], window: float) -> int:
    """The most of the sorted `times` that fall within any `window` seconds."""
    counts = (bisect_left(times, start + window) - i for i, start in enumerate(times))
    return max(counts, default=0)
