#!/usr/bin/env bash
# The checks and builds that do not depend on timing. .ci/run runs them behind the tests.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh
trap end_step EXIT

step clippy
cargo clippy --workspace --all-targets --locked --quiet -- -D warnings

step "optional features"
scripts/features.sh

step "the benchmark, without its heavy peers"
# A workspace of its own, checked in this one's target directory: most of it is there.
cargo clippy --manifest-path examples/benchmark/Cargo.toml --target-dir "$(target_dir)" \
    --no-default-features --all-targets --locked --quiet -- -D warnings

step docs
RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked --quiet --features "$RDKAFKA_FEATURES"

step installation
scripts/install.sh build

step "building a plugin outside the workspace"
scripts/external_plugin.sh build

step "the public Rust API against $BASELINE"
scripts/semver.sh
