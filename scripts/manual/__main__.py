"""Checks the manual. `dispatcher` and `worker` must be on the PATH."""

import argparse
import subprocess
from pathlib import Path

from . import examples, links, readme, reference, shell


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/manual.sh", description=__doc__)
    parser.add_argument(
        "--write", action="store_true", help="regenerate docs/reference"
    )
    write = parser.parse_args().write

    problems = [*links.missing_pages(), *readme.problems()]
    for path, text in reference.pages().items():
        if write:
            path.write_text(text)
        elif path.read_text() != text:
            problems.append(f"{path} is out of date: run scripts/manual.sh --write")
    for name in subprocess.check_output(
        ["git", "ls-files", "*.md"], text=True
    ).splitlines():
        problems += links.problems(Path(name))
        problems += links.rustdoc_syntax(Path(name))
        problems += shell.problems(Path(name))
    for page in [Path("README.md"), *sorted(Path("docs").glob("*.md"))]:
        problems += examples.problems(page)
    if problems:
        raise SystemExit("\n".join(problems))


main()
