"""The check of what the nodes logged."""

from collections.abc import Iterable

from .audit import PAYLOAD_MARKER
from .cluster import SECRET_PREFIX
from .journal import Journal, Rule

FORBIDDEN = {
    "panicked at": "a panic",
    PAYLOAD_MARKER: "a payload",
    SECRET_PREFIX: "a secret",
}


def check_log(journal: Journal, name: str, lines: Iterable[str]) -> None:
    for number, line in enumerate(lines, 1):
        for marker, meaning in FORBIDDEN.items():
            if marker in line:
                journal.violation(Rule.LOGS, f"{name}:{number} has {meaning}")
