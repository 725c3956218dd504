#!/usr/bin/env bash
# Usage: baseline.sh [--release]
#
# Builds the dispatcher of the baseline release from git history, and prints the binary's path.
# The variable BASELINE selects the release; the default is the newest.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

case $* in
"") built=$(target_dir)/baseline/debug/dispatcher ;;
--release) built=$(target_dir)/baseline/release/dispatcher ;;
*)
    echo "usage: baseline.sh [--release]" >&2
    exit 2
    ;;
esac
# With the worker, the dependencies have the features that they have in scripts/programs.sh.
baseline_cargo build "$@" --package dispatcher --package worker --bin dispatcher >&2
# The build of another release replaces that file.
ln -f "$built" "$built-$BASELINE"
echo "$built-$BASELINE"
