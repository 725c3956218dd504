#!/usr/bin/env bash
# Checks the public Rust API of every library against the baseline release with cargo-semver-checks.
# The variable BASELINE selects the release; the default is the newest.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh
baseline_or_skip "the public Rust API" || exit 0

# A newer toolchain may need a newer version, which reads its rustdoc JSON.
version=0.51.0
tools=${XDG_CACHE_HOME:-$HOME/.cache}/dispatcher/cargo-semver-checks-$version
if [ ! -x "$tools/bin/cargo-semver-checks" ]; then
    # Optimizing it would take far longer than running it unoptimized.
    cargo install --quiet --locked --debug --root "$tools" "cargo-semver-checks@$version" \
        --config 'profile.dev.package."*".opt-level=0' --config profile.dev.debug=false
fi

# Left to itself, the tool compiles all dependencies again for each crate and revision. Generating
# the JSON here reuses those of `cargo doc`. Only rustdoc sees RUSTC_BOOTSTRAP, which would
# otherwise invalidate build scripts.
target=$(target_dir)
rm -rf "$target/semver" "$target/baseline/doc"
mkdir -p "$target/semver"
export RUSTDOC=$target/semver/rustdoc
cat >"$RUSTDOC" <<'SH'
#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json \
    --document-hidden-items --cap-lints allow
SH
chmod +x "$RUSTDOC"
document=(doc --quiet --workspace --no-deps --lib --document-private-items --features "$RDKAFKA_FEATURES")
CARGO_BUILD_BUILD_DIR=$target CARGO_TARGET_DIR=$target/semver cargo "${document[@]}" --locked
baseline_cargo "${document[@]}"
python3 scripts/semver_prepare.py "$target/baseline/doc" "$target/semver/doc"

status=0
for baseline in "$target"/baseline/doc/*.json; do
    basename "$baseline" .json
    "$tools/bin/cargo-semver-checks" semver-checks --release-type minor \
        --baseline-rustdoc "$baseline" \
        --current-rustdoc "$target/semver/doc/$(basename "$baseline")" || status=1
done
exit "$status"
