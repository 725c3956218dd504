#!/usr/bin/env bash
# Usage: minimum_rust.sh [--version]
#
# Checks that the workspace and its tests compile with the `rust-version` of Cargo.toml, which rustup
# must have installed. With --version, only prints that version.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
case $* in
"") rustup run "$version" cargo check --workspace --all-targets --all-features --locked ;;
--version) echo "$version" ;;
*) fail "usage: minimum_rust.sh [--version]" ;;
esac
