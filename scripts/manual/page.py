"""The code blocks of a page of the manual."""

import re
import textwrap
from pathlib import Path

from .terminal import require

DOCS = Path(__file__).parents[2] / "docs"


class Page:
    """Hands out each code block once, so that none is forgotten.

    The story must run every shell block, except those under the headings in `skip`.
    """

    def __init__(self, name: str, skip: tuple[str, ...] = ()) -> None:
        self._path = DOCS / name
        self.text = self._path.read_text()
        self._blocks: list[tuple[str, str, str]] = []
        heading = ""
        for found in re.finditer(
            r"(?ms)^#+ ([^\n]+)|^ *```(\w*)\n(.*?)^ *```$", self.text
        ):
            if found[1]:
                heading = found[1]
            elif heading not in skip:
                self._blocks.append((heading, found[2], textwrap.dedent(found[3])))

    def take(self, heading: str, language: str = "sh") -> str:
        for block in self._blocks:
            if block[:2] == (heading, language):
                self._blocks.remove(block)
                return block[2]
        raise SystemExit(f"{self._path}: no further {language} block in `{heading}`")

    def require_all_run(self) -> None:
        left = [heading for heading, language, _ in self._blocks if language == "sh"]
        require(not left, f"the story to run the blocks of {self._path} in {left}")
