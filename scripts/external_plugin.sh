#!/usr/bin/env bash
# Builds the plugin and host of docs/plugins.md as a crate outside the workspace, and tests that
# host. Dependency versions and compiled dependencies are shared with the workspace.
# The argument `build` or `run` selects that half alone.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
crate=$work/sink-journal
python3 -B scripts/integration/plugin_guide.py "$crate"

build() {
    cp sink-testkit/examples/write_a_sink/sink.rs "$crate/src/lib.rs"
    cp Cargo.lock "$crate"
    # A stable path and the workspace's profiles let cargo reuse what it has compiled.
    sed -i "s|\"\.\./dispatcher/|\"$PWD/|" "$crate/Cargo.toml"
    sed -n '/^\[profile\./,$p' Cargo.toml >>"$crate/Cargo.toml"
    cargo build --quiet --manifest-path "$crate/Cargo.toml" --target-dir "$(target_dir)"
}

run() {
    scripts/python.sh scripts/integration/external_plugin.py "$(target_dir)/debug/sink-journal" "$crate/journal.toml"
}

case "${1-}" in
    build) build ;;
    run) run ;;
    "") build; run ;;
    *) echo "unknown argument: expected build, run or none" >&2; exit 1 ;;
esac
