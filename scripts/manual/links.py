"""Checks the relative links of Markdown files, and the pages that other files name."""

import re
import subprocess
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


def is_only_for_rustdoc(page: Path) -> bool:
    return "src" in page.parts or "compat" in page.parts


def rustdoc_syntax(page: Path) -> Iterator[str]:
    """Finds the syntax that rustdoc understands, but a Markdown viewer does not."""
    if is_only_for_rustdoc(page):
        return
    for link in re.findall(r"\[`[^`]+`\](?!\()|\]\(\w+::[^)]+\)", prose(page)):
        yield f"{page}: the link {link} works only in rustdoc"
    for block in re.findall(r"(?ms)^```rust.*?^```$", page.read_text()):
        for line in re.findall(r"(?m)^ *#(?: .*)?$", block):
            yield f"{page}: the line `{line}` is hidden only in rustdoc"


def missing_pages() -> Iterator[str]:
    """Finds messages, comments and samples that name a page which does not exist."""
    # Frozen fixtures keep the names of their release.
    files = [".", ":!*/tests/compat/*/*"]
    pattern = r"(?<![\w/])docs/[\w/-]+\.md(#[\w-]+)?"
    found = subprocess.check_output(["git", "grep", "-InoP", pattern, "--", *files])
    for line in found.decode().splitlines():
        place, _, name = line.rpartition(":")
        path, _, anchor = name.partition("#")
        if not Path(path).exists() or (anchor and anchor not in anchors(Path(path))):
            yield f"{place}: {name} does not exist"


def problems(page: Path) -> Iterator[str]:
    for link in re.findall(r"\]\(([^):\s]+)\)", prose(page)):
        if link.isidentifier() and is_only_for_rustdoc(page):
            continue
        path, _, anchor = link.partition("#")
        target = page.parent / path if path else page
        if anchor and target.is_dir():
            target /= "README.md"
        if not target.exists() or (anchor and anchor not in anchors(target)):
            yield f"{page}: broken link {link}"
