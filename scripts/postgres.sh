#!/usr/bin/env bash
# Tests the PostgreSQL store at full size and prints its figures: the cost of `enqueue`, delivery
# delay, 10,000 orders while the database crashes, and 50,000 hooks while three nodes are killed and
# suspended.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo build --quiet --release --package dispatcher
dispatcher=${CARGO_TARGET_DIR:-target}/release/dispatcher

scripts/with_postgres.sh python3 scripts/integration/enqueue_cost.py "$dispatcher"
scripts/scenarios.sh delay --dispatcher "$dispatcher"
ORDERS=10000 HOOKS=50000 scripts/with_postgres.sh scripts/run_tests.py dispatcher/it -- --nocapture \
    --test-threads 1 arrive_once_and_in_order
