#!/usr/bin/env bash
# Runs boto3 through every operation of the in-process SQS server.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

cargo build --quiet --locked --example sqs_server
exec scripts/python.sh scripts/boto3_operations.py "$(target_dir)/debug/examples/sqs_server"
