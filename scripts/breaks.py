#!/usr/bin/env python3
"""Usage: breaks.py steps
       breaks.py api < REPORT

Checks the list of breaks, breaks.toml.

`steps` requires that it lists exactly the upgrade steps of the changelog's newest release.
`api` requires that it lists exactly the failures in the output of cargo-semver-checks.
"""

import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def changelog_steps() -> set[str]:
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    _, _, steps = newest.partition("\n### Upgrade steps\n")
    return set(re.findall(r"^#### (.+)\n\n[^#]", steps, re.MULTILINE))


def api_failures(report: str) -> Iterator[str]:
    for section in report.split("--- failure ")[1:]:
        lint = section.partition(":")[0]
        items = section.partition("Failed in:\n")[2].partition("\n\n")[0]
        for line in re.findall(r"^  (\S.*)", items, re.MULTILINE):
            item = re.sub(r",? (previously )?in (file )?\S+:\d+$", "", line)
            yield f"{lint}: {item}"


def compare(listed: set[str], found: set[str], place: str) -> None:
    problems = [f"only in breaks.toml: {it}" for it in sorted(listed - found)]
    problems += [f"only in {place}: {it}" for it in sorted(found - listed)]
    if problems:
        sys.exit("\n".join(problems))


def main() -> None:
    breaks = tomllib.loads((ROOT / "scripts/breaks.toml").read_text())["break"]
    match sys.argv[1:]:
        case ["steps"]:
            compare({it["step"] for it in breaks}, changelog_steps(), "CHANGELOG.md")
        case ["api"]:
            listed = {item for it in breaks for item in it.get("api", [])}
            compare(listed, set(api_failures(sys.stdin.read())), "the API's changes")
        case _:
            sys.exit(__doc__)


main()
