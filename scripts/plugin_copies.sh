#!/usr/bin/env bash
# Compiles copies of the four plugins outside the workspace, against a package of dispatch-api in
# which every hidden item is private. Compiled dependencies are shared with the workspace.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

plugins=(sink-sqs sink-http sink-nats sink-kafka)
CARGO_BUILD_BUILD_DIR=$(target_dir)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR=$work/target

cargo package --workspace --exclude small-host --no-verify --exclude-lockfile --allow-dirty --quiet
# Cargo identifies artifacts by a package's relative path, so the copies must not have the originals'.
for name in dispatch-api sink-testkit "${plugins[@]}"; do
    mkdir -p "$work/copies/$name"
    # With the package's old file times, Cargo would take an earlier run's artifacts.
    tar --extract --touch --strip-components 1 --file "$work/target/package/$name"-*.crate -C "$work/copies/$name"
done
cp Cargo.lock "$work"
cat >"$work/Cargo.toml" <<MANIFEST
[workspace]
resolver = "3"
members = [$(printf '"copies/%s", ' "${plugins[@]}")]
exclude = ["copies/dispatch-api", "copies/sink-testkit"]

[patch.crates-io]
dispatch-api.path = "copies/dispatch-api"
sink-testkit.path = "copies/sink-testkit"

$(dev_profile)
MANIFEST
cd "$work/copies"

# The registration macros expand to `__private` and the `LINKED_*` lists, so those stay public.
# imports.sh rejects `__private` in a plugin's own code.
# shellcheck disable=SC2016 # Perl expands the variable.
find dispatch-api/src -name '*.rs' -exec perl -0pi -e '
    s/#\[doc\(hidden\)\]\s*((?:#\[[^\]]*\]\s*)*)pub (?=use |(?:const |async )?fn |mod (?!__private))/$1pub(crate) /g' {} +
# The former names at the crate root are all hidden, and some are aliases of other hidden items.
sed -i 's/^pub use /pub(crate) use /' dispatch-api/src/compat.rs
# A trait method cannot be private, so `Sink::admission` gets a name that no plugin knows.
find dispatch-api/src -name '*.rs' -exec sed -i 's/\badmission[(<]/hidden_&/g' {} +
grep -q 'fn hidden_admission(' dispatch-api/src/contract/sink.rs || fail "cannot find Sink::admission"
cargo check --workspace --lib 2>check.log ||
    fail "$(grep -A 12 '^error' check.log)"
echo "${plugins[*]}: each compiles with the documented API alone"
