#!/usr/bin/env bash
# Tests the PostgreSQL store at full size and prints its figures: the cost of `enqueue`, throughput
# and CPU beside SQLite, delivery delay, 10,000 orders while the database crashes, and 50,000 hooks
# while three nodes are killed and suspended.
set -euo pipefail
cd "$(dirname "$0")/.."

[ -x .venv/bin/python ] || python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check -r scripts/requirements.txt -r scripts/integration/requirements.txt
cargo build --quiet --release --package dispatcher
dispatcher=${CARGO_TARGET_DIR:-target}/release/dispatcher

scripts/with_postgres.sh .venv/bin/python scripts/integration/enqueue_cost.py "$dispatcher"
scripts/with_postgres.sh .venv/bin/python scripts/integration/rates.py "$dispatcher"
scripts/with_postgres.sh .venv/bin/python scripts/integration/waits.py "$dispatcher"
ORDERS=10000 HOOKS=50000 scripts/with_postgres.sh scripts/run_tests.py dispatcher/it -- --nocapture \
    --test-threads 1 arrive_once_and_in_order
