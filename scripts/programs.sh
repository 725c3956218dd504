#!/usr/bin/env bash
# Builds the programs that the checks run, and prints their directory, which other scripts take as
# PROGRAMS:
#
#   dispatcher, worker  with every plugin, and without the features that only tests enable
#   sink-journal        the plugin and host of docs/plugins.md
#   enqueue             the Rust example of docs/postgres.md
#
# They are built from one project outside the workspace, as a user's would be, so the host is
# compiled once for all of them. Dependency versions and compiled dependencies are the workspace's.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

target=$(target_dir)
project=$target/programs/source
written=$(mktemp -d)
trap 'rm -rf "$written"' EXIT

python3 scripts/integration/plugin_guide.py "$written/sink-journal"
cp sink-testkit/examples/write_a_sink/sink.rs "$written/sink-journal/src/lib.rs"
sed -i "s|\"\.\./sink-sqs/|\"$PWD/|" "$written/sink-journal/Cargo.toml"

mkdir "$written/src"
cat >"$written/src/main.rs" <<RUST
#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("DATABASE_URL")?;
    let (mut client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
$(awk '/^```/ { inside = /^```rust/; next } inside' docs/postgres.md)
    Ok(())
}
RUST
cat >"$written/Cargo.toml" <<MANIFEST
[workspace]
members = ["sink-journal"]

[package]
name = "enqueue"
edition = "2024"

[dependencies]
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
tokio-postgres = "0.7"
# Cargo takes the features of a package outside the workspace only from a dependency on it.
dispatcher = { path = "$PWD/examples/dispatcher", features = ["kafka"] }
worker = { path = "$PWD/examples/worker", features = ["kafka"] }

$(dev_profile)
MANIFEST
cp Cargo.lock "$written"

# Cargo compiles a file again if its time has changed.
(cd "$written" && find . -type f) | while read -r file; do
    install --compare -D -m 644 "$written/$file" "$project/$file"
done
CARGO_BUILD_BUILD_DIR=$target cargo build --manifest-path "$project/Cargo.toml" --target-dir "$target/programs" \
    --package dispatcher --package worker --package sink-journal --package enqueue >&2
echo "$target/programs/debug"
