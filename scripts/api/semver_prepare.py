"""Usage: semver_prepare.py BASELINE_FOLDER CURRENT_FOLDER

Edits rustdoc JSON to work around some limitations of cargo-semver-checks.
"""

import copy
import json
import sys
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# Released names that the API documentation omits. They must keep working.
HIDDEN_NAMES = {
    "is_header_name",
    "is_needed_for_delivery",
    "legacy_sink_name",
    "normalize",
    "reference",
    "value",
    "write_a_source",
}


def root(crate: Json) -> Any:
    return crate["index"][str(crate["root"])]


def members(crate: Json, module: Json) -> dict[str, Json]:
    items = (crate["index"][str(key)] for key in module["inner"]["module"]["items"])
    return {item["name"] or item["inner"]["use"]["name"]: item for item in items}


def export(crate: Json, reexport: Json) -> None:
    """Copies a `pub use` item to the root of the crate that it refers to."""
    use, target = reexport["inner"]["use"], root(crate)
    if use["name"] in members(crate, target):
        return
    for segment in use["source"].split("::")[1:]:
        target = members(crate, target)[segment]
    key = max(map(int, [*crate["index"], *crate["paths"]])) + 1
    inner = {"use": use | {"id": target["id"]}}
    crate["index"][str(key)] = reexport | {"id": key, "inner": inner}
    root(crate)["inner"]["module"]["items"].append(key)


def follow_reexports(baseline: Path, current: Path) -> None:
    """The tool stays within a crate, so names that moved are checked in `host_common`."""
    old = json.loads((baseline / "dispatcher.json").read_text())
    new = json.loads((current / "dispatcher.json").read_text())
    common = json.loads((current / "host_common.json").read_text())
    moved = copy.deepcopy(old)
    root(moved)["name"] = "host_common"
    root(moved)["inner"]["module"]["items"] = []

    old_members = members(old, root(old))
    for name, item in members(new, root(new)).items():
        source = item["inner"].get("use", {}).get("source", "")
        if source.startswith("host_common::") and name in old_members:
            root(old)["inner"]["module"]["items"].remove(old_members[name]["id"])
            root(moved)["inner"]["module"]["items"].append(old_members[name]["id"])
            export(common, item)

    (baseline / "dispatcher.json").write_text(json.dumps(old))
    (baseline / "host_common.json").write_text(json.dumps(moved))
    (current / "host_common.json").write_text(json.dumps(common))


def require_reexports(baseline: Path, current: Path) -> None:
    """The tool ignores re-exports from other crates, and so would miss their removal."""
    old = json.loads((baseline / "dispatcher.json").read_text())
    new = json.loads((current / "dispatcher.json").read_text())
    names = members(new, root(new))
    for name, item in members(old, root(old)).items():
        source = item["inner"].get("use", {}).get("source", "")
        if source.startswith("host_common::") and name not in names:
            sys.exit(f"dispatcher::{name} was removed")


def remove_compat_names(path: Path) -> None:
    """The tool takes a trait for sealed if any of its paths is hidden."""
    crate = json.loads(path.read_text())
    for key in root(crate)["inner"]["module"]["items"].copy():
        use = crate["index"][str(key)]["inner"].get("use", {})
        if use.get("source") == "crate::compat":
            root(crate)["inner"]["module"]["items"].remove(key)
    path.write_text(json.dumps(crate))


def show_hidden_names(path: Path) -> None:
    """The tool takes a hidden item for removed, and would not check it any further."""
    crate = json.loads(path.read_text())
    for item in crate["index"].values():
        if (item["name"] or item["inner"].get("use", {}).get("name")) in HIDDEN_NAMES:
            item["attrs"] = [it for it in item["attrs"] if "doc(hidden)" not in str(it)]
    path.write_text(json.dumps(crate))


def main(baseline: Path, current: Path) -> None:
    # Release 1e6cff7 has no `host_common`.
    if (baseline / "host_common.json").exists():
        require_reexports(baseline, current)
    else:
        follow_reexports(baseline, current)
    for folder in (baseline, current):
        remove_compat_names(folder / "dispatch_api.json")
        show_hidden_names(folder / "dispatch_api.json")
        show_hidden_names(folder / "sink_testkit.json")


main(Path(sys.argv[1]), Path(sys.argv[2]))
