#!/usr/bin/env bash
# Builds the dispatcher of the baseline release from git history, and prints the binary's path.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh

if ! has_baseline; then
    echo "this clone lacks commit $BASELINE (git fetch --unshallow)" >&2
    exit 1
fi
baseline_cargo build --quiet --package dispatcher >&2
echo "$(target_dir)/baseline/debug/dispatcher"
