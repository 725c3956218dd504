#!/usr/bin/env bash
# Checks that optional dependencies can be left out, and that the worker links no database.
set -euo pipefail
cd "$(dirname "$0")/.."

excludes() { # PATTERN CARGO_ARGUMENT...
    local tree
    tree=$(cargo tree --locked --edges normal --prefix none "${@:2}")
    if grep -E "^\S*($1)" <<<"$tree"; then
        echo "${*:2} must not depend on these crates" >&2
        exit 1
    fi
}

excludes 'sqlite|postgres|testkit' --package worker --all-features
excludes 'postgres|nats|testkit|quick-xml|aws-sdk-sso' --package dispatcher --no-default-features
excludes 'aws-lc|ring ' --package dispatch-api

# In every other step, a plugin turns on the feature `aws-lc-rs`.
cargo clippy --quiet --locked --package dispatch-api -- -D warnings
