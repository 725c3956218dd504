#!/usr/bin/env bash
# Runs the example of dispatch-api/README.md in a project outside the checkout, which depends on the
# last commit by git URL. Dependency versions and compiled dependencies are shared with the workspace.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
mkdir "$project/src"
sed -n '/^use dispatch_api::plugin/,/^}/p' dispatch-api/README.md >"$project/src/main.rs"
origin="{ git = \"file://$PWD\", rev = \"$(git rev-parse HEAD)\" }"
cat >"$project/Cargo.toml" <<MANIFEST
[package]
name = "readme"
edition = "2024"

[dependencies]
dispatch-api = $origin
sink-sqs = $origin
sink-testkit = $origin
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
toml = "1"

MANIFEST
dev_profile >>"$project/Cargo.toml"
cp Cargo.lock "$project"
cargo run --quiet --manifest-path "$project/Cargo.toml" --target-dir "$(target_dir)"
