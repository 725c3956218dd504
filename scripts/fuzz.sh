#!/usr/bin/env bash
# Fuzzes the parsers of untrusted input with libFuzzer, all targets at once. Needs a C++ compiler.
#
#   scripts/fuzz.sh [SECONDS [TARGET...]]     default: 600 field filter send signature
#
# Logs, corpora and failing inputs are in target/fuzz/. To reproduce a failure, pass its input file
# to target/debug/TARGET. Each line of scripts/fuzz/seeds/TARGET.txt is one initial input, with the
# escapes of printf.
set -euo pipefail
cd "$(dirname "$0")/.."

seconds=${1:-600}
targets=("${@:2}")
[ ${#targets[@]} -gt 0 ] || targets=(field filter send signature)
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}
results=$CARGO_TARGET_DIR/fuzz

# Only this project's crates are instrumented. They contain no unsafe code, so there is no sanitizer.
build() {
    local coverage='"-Cpasses=sancov-module"' options=() feature package
    for feature in level=3 inline-8bit-counters pc-table trace-compares; do
        coverage+=", \"-Cllvm-args=-sanitizer-coverage-$feature\""
    done
    for package in dispatch-api dispatcher fuzz host-common; do
        options+=(--config "profile.dev.package.$package.rustflags = [$coverage]")
    done
    # Skips the empty build script of dispatch-api, which would not link once instrumented.
    options+=(--config "target.$(rustc --print host-tuple).dispatch-api.rustc-cfg = []")
    cp Cargo.lock scripts/fuzz/Cargo.lock
    # Per-package flags are an unstable feature of cargo.
    RUSTC_BOOTSTRAP=1 "${CARGO:-cargo}" build -Zprofile-rustflags "${options[@]}" \
        --manifest-path scripts/fuzz/Cargo.toml
}

fuzz() {
    local target=$1 count=0 seed
    mkdir -p "$results/$target"
    while IFS= read -r seed; do
        count=$((count + 1))
        printf '%b' "$seed" >"$results/$target/seed-$count"
    done <"scripts/fuzz/seeds/$target.txt"
    exec nice -n 10 "$CARGO_TARGET_DIR/debug/$target" "$results/$target" \
        -max_total_time="$seconds" -timeout=20 -rss_limit_mb=1024 \
        -artifact_prefix="$results/$target-" >"$results/$target.log" 2>&1
}

build
pids=()
trap 'kill "${pids[@]}"' INT TERM
for target in "${targets[@]}"; do
    fuzz "$target" &
    pids+=($!)
done

status=0
for index in "${!targets[@]}"; do
    log=$results/${targets[index]}.log
    if wait "${pids[index]}"; then
        echo "${targets[index]}: $(tail -n 1 "$log")"
    else
        echo "${targets[index]}: FAILED, see $log" >&2
        status=1
    fi
done
exit $status
