#!/usr/bin/env python3
"""Lists the direct dependencies of the current workspace that `cargo update` leaves behind."""

import json
import re
import subprocess

BEHIND = re.compile(r"(?m)^ *Unchanged (\S+) v(\S+) \(available: v(.+)\)$")


def direct_dependencies() -> set[tuple[str, str]]:
    """Returns the name and version of each crate that a member of the workspace depends on."""
    command = ["cargo", "metadata", "--format-version=1", "--all-features", "--locked"]
    metadata = json.loads(subprocess.check_output(command))

    nodes = metadata["resolve"]["nodes"]
    members = (it for it in nodes if it["id"] in metadata["workspace_members"])
    ids = {dependency for member in members for dependency in member["dependencies"]}
    return {
        (it["name"], it["version"]) for it in metadata["packages"] if it["id"] in ids
    }


def main() -> None:
    command = ["cargo", "update", "--dry-run", "--verbose", "--color=never"]
    report = subprocess.check_output(command, stderr=subprocess.STDOUT, text=True)

    # The workspace keeps an older version of `metrics` on purpose.
    if not BEHIND.search(report):
        raise SystemExit(f"cannot find a newer version in Cargo's report:\n{report}")

    direct = direct_dependencies()
    behind = [it for it in BEHIND.finditer(report) if (it[1], it[2]) in direct]
    for found in behind:
        print(f"{found[1]} {found[2]}: {found[3]} is available")
    print(f"{len(behind)} direct dependencies have a newer incompatible version")


if __name__ == "__main__":
    main()
