"""Checks that every relative link of a Markdown file has a target, anchors included."""

import re
from collections.abc import Iterator
from pathlib import Path


def prose(page: Path) -> str:
    return re.sub(r"(?ms)^ *```.*?^ *```$", "", page.read_text())


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"(?m)^#+ (.*)$", prose(page))
    return {
        re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        for heading in headings
    }


def problems(page: Path) -> Iterator[str]:
    for link in re.findall(r"\]\(([^):\s]+)\)", prose(page)):
        # A bare word is a rustdoc link.
        if link.isidentifier():
            continue
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if anchor and target.is_dir():
            target /= "README.md"
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield f"{page}: broken link {link}"
