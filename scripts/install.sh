#!/usr/bin/env bash
# Installs the dispatcher outside the checkout, from a git URL and from the built packages, and runs
# the demo of each installation. Compiled dependencies are shared with the workspace.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

CARGO_BUILD_BUILD_DIR=$(target_dir)
work=$(mktemp -d)
trap 'end_step; rm -rf "$work"' EXIT
export CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR=$work/target CARGO_INCREMENTAL=0

# A repository of its own includes uncommitted changes, and works in a shallow clone.
mkdir "$work/packages"
copy_checkout "$work/repository" snapshot
cd "$work/repository"
cargo update --workspace --offline --quiet
git init --quiet
git add --all
git -c user.name=install -c user.email=install@localhost -c commit.gpgsign=false commit --quiet --message Snapshot

step "packages"
cargo package --workspace --exclude small-host --no-verify --exclude-lockfile --quiet
dev_profile >"$work/packages.toml"
cd "$work"
# The packages replace the registry for each other.
echo '[patch.crates-io]' >>packages.toml
for package in target/package/*.crate; do
    name=$(basename "${package%-*}")
    mkdir "packages/$name"
    tar --extract --strip-components 1 --file "$package" -C "packages/$name"
    for licence in LICENSE-APACHE LICENSE-MIT; do
        cmp "repository/$licence" "packages/$name/$licence"
    done
    echo "$name.path = '$work/packages/$name'" >>packages.toml
done

step "installation from git"
cargo install --quiet --debug --locked --root from-git --git "file://$work/repository" dispatcher

step "installation from the packages"
cp repository/Cargo.lock packages/dispatcher
rm -rf repository
cargo install --quiet --debug --locked --root from-packages --config "$work/packages.toml" --path packages/dispatcher

step "the demo of each installation"
run_demo "$work/from-git/bin/dispatcher"
run_demo "$work/from-packages/bin/dispatcher"
