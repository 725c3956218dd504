#!/usr/bin/env bash
# Tests the libraries with the newest compatible dependencies, which their users get instead of those
# in Cargo.lock. Also lists the dependencies that have a newer incompatible version, and runs
# cargo-deny. The checkout and its lock file are not changed.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh
require_program nats-server
command -v cargo-deny >/dev/null || fail "cargo-deny not found (.ci/run --install dependencies)"

root=$PWD
CARGO_BUILD_BUILD_DIR=$(target_dir)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0

# The manual's commands expect a clone of this name beside the user's project.
copy_checkout "$work/sink-sqs" fresh
cd "$work/sink-sqs"

step "a new lock file"
# A user's project has no `rust-version`, so only the installed toolchain limits its dependencies.
sed -i "s/^rust-version = .*/rust-version = \"$(rustc --version | grep -oE '[0-9]+(\.[0-9]+){2}' | head -1)\"/" Cargo.toml
cargo update

# Prints the code blocks of a language that contain a text.
blocks() { # FILE LANGUAGE TEXT
    awk -v fence="\`\`\`$2" -v text="$3" '
        inside && /^```/ { inside = 0; if (index(block, text)) { printf "%s", block; found = 1 } }
        inside { block = block $0 "\n" }
        index($0, fence) == 1 { inside = 1; block = "" }
        END { if (!found) { print FILENAME ": no block contains " text >"/dev/stderr"; exit 1 } }
    ' "$root/$1"
}

manuals_programs() (
    cargo new --quiet --vcs none "$work/program"
    cd "$work/program"
    (cd "$root" && dev_profile) >>Cargo.toml
    mkdir src/bin

    blocks README.md sh 'cargo add' | bash -e
    blocks README.md rust 'swap_tenant' >src/main.rs
    blocks README.md rust 'SqsQueue::for_queue' >src/bin/only_sqs.rs
    echo 'fn main() { let _ = run; }' >>src/bin/only_sqs.rs
    cargo build --bins

    # These two need only the test server, so they also run.
    cargo add --path ../sink-sqs/sink-testkit
    blocks docs/library.md sh 'metrics-exporter-prometheus' | bash -e
    blocks docs/library.md rust 'PrometheusBuilder' >src/bin/metrics.rs
    blocks dispatch-api/README.md rust 'swap_tenant' >src/bin/swap.rs

    cargo build --bins
    "$CARGO_TARGET_DIR/debug/metrics"
    "$CARGO_TARGET_DIR/debug/swap"
)

keep_going

step "direct dependencies with a newer incompatible version"
python3 "$root/scripts/outdated.py"

# The programs are released with Cargo.lock, and the libraries are used with the new lock file.
deny() { # CHECK...
    local tree
    for tree in "$root" "$work/sink-sqs"; do
        cargo deny --locked --manifest-path "$tree/Cargo.toml" check --hide-inclusion-graph --allow duplicate "$@"
    done
}

step "licences, banned crates and sources"
deny licenses bans sources

step "security advisories"
if timeout 60 cargo deny fetch db; then
    deny advisories
else
    echo "== SKIPPED: the advisory database cannot be fetched"
fi

step "the programs of the README, in a new project"
manuals_programs

step "the conformance suites"
cargo test --workspace --locked --no-fail-fast --test conformance

report_failures
