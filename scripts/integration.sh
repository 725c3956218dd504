#!/usr/bin/env bash
# Runs what needs Python, Node, nats-server, PostgreSQL or Docker: real clients against the
# in-process server, the conformance suites and the dispatcher against SQS emulators that others
# wrote, and the suites that need real servers. Installs what it needs into .venv and .integration,
# and servers from Debian where they are missing; starts what it tests, and stops it.
#
# The emulator and Kafka of docker-compose.integration.yml are tested as well where a
# Docker engine answers.
#
# DISPATCH_HOOKS names the file of hooks to send; the default is the demo's.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh

hooks=${DISPATCH_HOOKS:-examples/dispatcher/demo/hooks.ndjson}
work=.integration
mkdir -p "$work"
PATH=$PATH:/usr/sbin
pids=()
compose=(docker compose --file docker-compose.integration.yml)
composed=
stop() {
    end_step
    [ -z "${composed:-}" ] || "${compose[@]}" down --volumes >/dev/null 2>&1 || true
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
}
trap stop EXIT

free_port() {
    python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'
}

# Waits until something listens; the emulators have no other sign of being ready.
wait_for_port() {
    python3 - "$1" <<'PY'
import socket, sys, time
for _ in range(600):
    try:
        socket.create_connection(("127.0.0.1", int(sys.argv[1])), 1).close()
        sys.exit(0)
    except OSError:
        time.sleep(0.1)
sys.exit(f"nothing listens on port {sys.argv[1]} after a minute")
PY
}

step "boto3 against the in-process server"
scripts/boto3.sh --workspace

step "installing the clients and emulators"
cargo build --quiet --package dispatcher
dispatcher=$(cargo metadata --format-version 1 --no-deps | python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])')/debug/dispatcher
.venv/bin/pip install --quiet --disable-pip-version-check --no-compile --requirement scripts/integration/requirements.txt
npm install --silent --no-audit --no-fund --prefix "$work" fauxqs@1.9.2 pg@8.23.1

step "the published client of the admin API"
scripts/python.sh scripts/integration/admin.py "$dispatcher"

step "the admin API against its OpenAPI document"
.venv/bin/pip install --quiet --disable-pip-version-check --no-compile --requirement scripts/integration/openapi-requirements.txt
scripts/python.sh scripts/integration/openapi.py "$dispatcher"

step "provider vectors and test hooks against the official SDKs"
scripts/integration/providers.sh "$dispatcher"

# Not more at once than an emulator answers within a fraction of the suite's lease.
# Built with the features of the whole workspace, as its tests are, so that nothing is
# built twice; the suites of other brokers are not asked for here.
sqs_conformance() { # EMULATOR PORT THREADS
    env -u REQUIRE_LIVE -u KAFKA_BROKERS SQS_EMULATOR="$1" SQS_EMULATOR_URL="http://127.0.0.1:$2" \
        SINK_SQS_LIVE_REQUIRE_LIVE=1 \
        cargo test --quiet --workspace --test conformance_live -- --test-threads "$3"
}

run_emulator() { # NAME PORT THREADS
    wait_for_port "$2"
    sqs_conformance "$1" "$2" "$3"
    .venv/bin/python scripts/integration/emulator.py "$1" "http://127.0.0.1:$2" "$dispatcher" \
        scripts/integration/dispatcher.toml "$hooks"
}

step "sink-sqs and the dispatcher on moto, $(grep -c . "$hooks") hooks of $hooks"
port=$(free_port)
.venv/bin/moto_server -H 127.0.0.1 -p "$port" >"$work/moto.log" 2>&1 &
pids+=($!)
run_emulator moto "$port" 8

step "large bodies in an S3 bucket of moto"
s3=(AWS_ENDPOINT_URL="http://127.0.0.1:$port" AWS_ALLOW_HTTP=true AWS_REGION=us-east-1
    AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test)
env "${s3[@]}" .venv/bin/python -c 'import boto3; boto3.client("s3").create_bucket(Bucket="claims")'
env "${s3[@]/#/TEST_ENV_}" CLAIMS=s3://claims/hooks scripts/run_tests.py dispatcher/it -- serve::a_large_body

step "sink-sqs and the dispatcher on fauxqs"
port=$(free_port)
FAUXQS_PORT=$port node "$work/node_modules/fauxqs/dist/cli.js" >"$work/fauxqs.log" 2>&1 &
pids+=($!)
run_emulator fauxqs "$port" 24

step "sink-kafka, which a plain cargo test leaves out, on librdkafka's mock cluster"
scripts/run_tests.py sink-kafka/{conformance,it,log,sink_kafka}

step "the store in PostgreSQL"
require_program pgbouncer
live=(scripts/with_postgres.sh env REQUIRE_LIVE=1 scripts/run_tests.py)
# The contract suite, and the tests of this backend alone.
"${live[@]}" dispatcher/dispatcher -- store::
"${live[@]}" dispatcher/it -- postgres:: operate:: tenants:: compat:: connections:: routing:: \
    --skip a_replay_that_is_killed --skip sequences_on_sqlite
scripts/with_postgres.sh .venv/bin/python scripts/integration/enqueue.py "$dispatcher"

# Runs the scenarios of its input, one per line. They mostly wait, so three run at once.
scenarios() {
    # shellcheck disable=SC2016 # The inner shell expands these.
    xargs --max-procs 3 -L 1 bash -c 'scripts/scenarios.sh "$@" --dispatcher "$0"' "$dispatcher"
}

step "logical replication, a rollout, a stalled standby, a promotion and a move from SQLite"
scenarios <<EOF
database --checks replication
rollout --hooks 20 --rate 40 --canary-seconds 2
database --checks connections --seconds 15
failover --hooks 100 --rate 80
restore --hooks 2000
EOF

step "tinyproxy, nginx and curl"
require_program nginx
require_program tinyproxy tinyproxy-bin
require_program curl
scripts/python.sh scripts/integration/networks.py "$dispatcher"
REQUIRE_LIVE=1 scripts/run_tests.py sink-http/sink_http

step "a rolling upgrade from $BASELINE"
if baseline_or_skip "the rolling upgrade"; then
    baseline=$(scripts/baseline.sh)
    scenarios <<EOF
upgrade --baseline "$baseline" --hooks 80 --rate 80
transfer --baseline "$baseline" --store postgres --backlog 50
transfer --baseline "$baseline" --store sqlite --backlog 50
EOF
fi

step "Apache Kafka and ElasticMQ"
scripts/brokers.sh

step "a tenant swapped through every plugin on three nodes"
require_program nats-server
build_programs
scripts/with_kafka.sh scripts/scenarios.sh swap --dispatcher "$dispatcher" --backlog 100 --hooks 20 --rate 10

step "the worker on NATS and Kafka"
scripts/with_kafka.sh scripts/python.sh scripts/integration/worker.py

if docker info >/dev/null 2>&1 && docker compose version >/dev/null 2>&1; then
    step "containers of docker-compose.integration.yml"
    composed=yes
    # Debian's nats-server, installed above, starts a service on 4222.
    NATS_PORT=$(free_port)
    export NATS_PORT
    "${compose[@]}" up --detach --wait sqs nats kafka
    python3 scripts/nats_stream.py "$NATS_PORT"
    NATS_URL=127.0.0.1:$NATS_PORT cargo test --quiet --package sink-nats --test it a_named_server
    sqs_conformance floci 4566 8
    KAFKA_BROKERS=127.0.0.1:9092 REQUIRE_LIVE=1 cargo test --quiet --package sink-kafka --test conformance_live
else
    skip "the containers: no Docker engine answers"
fi
