"""The check of what the nodes logged."""

from collections.abc import Iterable

from ..harness.journal import Journal, Rule
from .cluster import SECRET_PREFIX
from .provider import PAYLOAD_MARKER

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
