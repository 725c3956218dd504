"""Usage: reexports.py BASELINE_FOLDER CURRENT_FOLDER

Requires that `dispatcher` keeps its re-exports. Each folder has the rustdoc JSON of one revision.
"""

import json
import sys
from pathlib import Path
from typing import Any

Json = dict[str, Any]


def root(crate: Json) -> Any:
    return crate["index"][str(crate["root"])]


def members(crate: Json, module: Json) -> dict[str, Json]:
    items = (crate["index"][str(key)] for key in module["inner"]["module"]["items"])
    return {item["name"] or item["inner"]["use"]["name"]: item for item in items}


def require_reexports(baseline: Path, current: Path) -> None:
    """cargo-semver-checks ignores re-exports from other crates."""
    old = json.loads((baseline / "dispatcher.json").read_text())
    new = json.loads((current / "dispatcher.json").read_text())
    names = members(new, root(new))
    for name, item in members(old, root(old)).items():
        source = item["inner"].get("use", {}).get("source", "")
        if source.startswith("host_common::") and name not in names:
            sys.exit(f"dispatcher::{name} was removed")


require_reexports(Path(sys.argv[1]), Path(sys.argv[2]))
