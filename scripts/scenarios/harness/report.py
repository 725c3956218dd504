"""Statistics and output."""

import math
from collections.abc import Iterable

MIB = 1 << 20


def percentile(values: Iterable[float], percent: int) -> float:
    """Nearest-rank percentile."""
    ranked = sorted(values)
    if not ranked:
        return math.nan
    return ranked[math.ceil(len(ranked) * percent / 100) - 1]


def ratio(value: float, reference: float) -> str:
    return f"{value / reference:.2f} x" if reference else "-"


def milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms"


def verdict(is_met: bool) -> str:
    return "met" if is_met else "MISSED"


class Table:
    """Prints each row as soon as it is measured."""

    def __init__(self, *headings: str) -> None:
        self._widths = [max(len(heading), 12) for heading in headings]
        self.row(*headings)

    def row(self, *cells: object) -> None:
        columns = zip(cells, self._widths, strict=True)
        print("  ".join(str(cell).rjust(width) for cell, width in columns))
