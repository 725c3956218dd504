#!/usr/bin/env bash
# Usage: baseline.sh [--release]
#
# Builds the dispatcher of the baseline release from git history, and prints the binary's path.
# The variable BASELINE selects the release; the default is the newest.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh

if ! has_baseline; then
    echo "this clone lacks commit $BASELINE (git fetch --unshallow)" >&2
    exit 1
fi
target=$(target_dir)/baseline
case ${1:-} in
"")
    baseline_cargo build --quiet --package dispatcher >&2
    built=$target/debug/dispatcher
    ;;
--release)
    # This tree's profiles make the two builds comparable, and let them share dependencies. As the
    # configuration of a parent directory, they still yield to CARGO_PROFILE_* variables.
    mkdir -p "$target/.cargo"
    awk '/^\[/ { copy = /^\[profile\.release/ } copy' Cargo.toml >"$target/.cargo/config.toml"
    baseline_cargo build --release --package dispatcher >&2
    built=$target/release/dispatcher
    ;;
*)
    echo "usage: baseline.sh [--release]" >&2
    exit 2
    ;;
esac
# The build of another release replaces that file.
ln -f "$built" "$built-$BASELINE"
echo "$built-$BASELINE"
