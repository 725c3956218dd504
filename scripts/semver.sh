#!/usr/bin/env bash
# Checks the public Rust API of every library against the baseline release with cargo-semver-checks.
# It accepts only the breaks in breaks.toml.
# The variable BASELINE selects the release; the default is the newest.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

# A newer toolchain may need a newer version, which reads its rustdoc JSON.
version=0.51.0
tools=${XDG_CACHE_HOME:-$HOME/.cache}/dispatcher/cargo-semver-checks-$version
if [ ! -x "$tools/bin/cargo-semver-checks" ]; then
    # Optimizing it would take far longer than running it unoptimized.
    cargo install --quiet --locked --debug --root "$tools" "cargo-semver-checks@$version" \
        --config 'profile.dev.package."*".opt-level=0' --config profile.dev.debug=false
fi

# Left to itself, the tool compiles all dependencies again for each crate and revision. Generating
# the JSON here reuses those of scripts/api.sh.
target=$(target_dir)
rm -rf "$target/semver" "$target/baseline/doc"
export RUSTDOC=$PWD/scripts/api/rustdoc.sh RUSTDOCFLAGS="--cap-lints allow"
document=(doc --quiet --workspace --no-deps --lib --examples --document-private-items)
CARGO_BUILD_BUILD_DIR=$target CARGO_TARGET_DIR=$target/semver cargo "${document[@]}" --locked
baseline_cargo "${document[@]}"
python3 scripts/api/reexports.py "$target/baseline/doc" "$target/semver/doc"

report=$target/semver/report.txt
for crate in $(libraries baseline_cargo); do
    echo "$crate"
    "$tools/bin/cargo-semver-checks" semver-checks --release-type minor --color never \
        --baseline-rustdoc "$target/baseline/doc/$crate.json" \
        --current-rustdoc "$target/semver/doc/$crate.json" >"$report.crate" ||
        grep -q '^--- failure ' "$report.crate" || fail "cargo-semver-checks failed on $crate"
    tee -a "$report" <"$report.crate"
done
scripts/breaks.py api <"$report"
