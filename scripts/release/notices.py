#!/usr/bin/env python3
"""Usage: notices.py [CARGO_TREE_ARGUMENT...]

Prints the licences of the third-party crates that the selected packages link, including those of
the C libraries that the crates bundle. Each distinct text appears once.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

LICENCE_FILE = re.compile(
    r"(licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE
)


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], text=True)


def main() -> None:
    tree = cargo("tree", "--edges=normal,no-proc-macro", "--prefix=none", *sys.argv[1:])
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(cargo("metadata", "--format-version=1", "--all-features"))
    crates_by_text: dict[str, set[str]] = {}
    for package in metadata["packages"]:
        crate = f"{package['name']} v{package['version']}"
        if crate not in linked or package["source"] is None:
            continue
        print(f"{crate}: {package['license']} {package['repository'] or ''}")
        for path in sorted(Path(package["manifest_path"]).parent.rglob("*")):
            if LICENCE_FILE.match(path.name) and path.is_file():
                text = path.read_text(errors="replace").strip()
                crates_by_text.setdefault(text, set()).add(crate)
    for text, crates in crates_by_text.items():
        print(f"\n{'=' * 80}\n{', '.join(sorted(crates))}\n\n{text}")


if __name__ == "__main__":
    main()
