#!/usr/bin/env bash
# Usage: benchmark.sh [OPTION...]
#
# Compares the release build of this tree with the baseline release under webhook traffic. --help lists
# the options; examples/benchmark/README.md describes the method.
#
# --dispatcher, --baseline and the variable BENCHMARK name prebuilt binaries. POSTGRES_URL selects a
# local server instead of a temporary one. Relative paths start at the repository root. BASELINE
# selects the release to build; the default is the newest.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh

target=$(target_dir)
arguments=" ${*/=/ } "
given() {
    [[ $arguments == *" $1 "* ]]
}

if [ -z "${BENCHMARK:-}" ]; then
    cargo build --release --locked --no-default-features \
        --manifest-path examples/benchmark/Cargo.toml --target-dir "$target"
    BENCHMARK=$target/release/benchmark
fi
command=("$BENCHMARK" service --directory "$target/benchmark")
if given --help || given -h; then
    exec "${command[@]}" "$@"
fi

require_program sqlite3 >&2
if ! given --baseline; then
    baseline=$(scripts/baseline.sh --release)
    command+=(--baseline "$baseline")
fi
if ! given --dispatcher; then
    cargo build --release --package dispatcher
    command+=(--dispatcher "$target/release/dispatcher")
fi
if [ -z "${POSTGRES_URL:-}" ] && ! given "--stores sqlite"; then
    command=(scripts/with_postgres.sh "${command[@]}")
fi
exec "${command[@]}" "$@"
