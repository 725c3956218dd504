#!/usr/bin/env bash
# Usage: benchmark.sh [--bento PATH] [OPTION...]
#
# Measures the release build of this tree under webhook traffic, and prints Markdown tables. --help
# lists the options; examples/benchmark/README.md describes the method.
#
# --dispatcher and the variable BENCHMARK name prebuilt binaries. POSTGRES_URL selects a local server
# instead of a temporary one. Relative paths start at the repository root.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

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

require_program sqlite3
if ! given --dispatcher; then
    cargo build --release --locked --package dispatcher
    command+=(--dispatcher "$target/release/dispatcher")
fi
if [ -z "${POSTGRES_URL:-}" ] && { ! given --systems || [[ $arguments == *postgres* ]]; }; then
    command=(scripts/with_postgres.sh "${command[@]}")
fi
exec "${command[@]}" "$@"
