#!/usr/bin/env bash
# Runs the conformance suites against Apache Kafka and ElasticMQ on loopback.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh
trap end_step EXIT

if ! command -v java >/dev/null || ! command -v mvn >/dev/null; then
    skip "Kafka and ElasticMQ: they need Java 17 and Maven"
    exit
fi

# Selecting the whole workspace reuses the artifacts of its other tests.
suite_of() { # PACKAGE
    cargo test --quiet --workspace --locked --test conformance_live --no-run --message-format json-render-diagnostics |
        python3 -c '
import json, sys
for artifact in map(json.loads, sys.stdin):
    if artifact.get("executable") and artifact["manifest_path"].endswith(f"/{sys.argv[1]}/Cargo.toml"):
        print(artifact["executable"])
' "$1"
}
kafka=$(suite_of sink-kafka)
sqs=$(suite_of sink-sqs)
export REQUIRE_LIVE=1

step "sink-kafka on Apache Kafka"
scripts/with_kafka.sh "$kafka" --quiet --test-threads 12

step "sink-sqs on ElasticMQ"
scripts/with_elasticmq.sh "$sqs" --quiet --test-threads 16

step "the AWS mode of the SQS suite, on ElasticMQ"
scripts/with_elasticmq.sh python3 scripts/integration/aws_mode.py "$sqs"
