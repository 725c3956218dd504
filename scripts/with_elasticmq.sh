#!/usr/bin/env bash
# Usage: with_elasticmq.sh COMMAND...
#
# Starts a temporary ElasticMQ server on a free loopback port, runs the command, and stops the
# server. The command receives SQS_EMULATOR=elasticmq and SQS_EMULATOR_URL.
set -euo pipefail
# shellcheck source=scripts/lib/jvm.sh
source "$(dirname "$0")/lib/jvm.sh"

resolve_classpath org.elasticmq:elasticmq-server_2.13:1.6.14
port=$(free_ports 1)

cat >"$folder/server.conf" <<CONF
include classpath("application.conf")
node-address { host = "127.0.0.1", port = $port }
rest-sqs { bind-hostname = "127.0.0.1", bind-port = $port, sqs-limits = strict }
rest-stats.enabled = false
aws.region = us-east-1
CONF
start_java_server 'ElasticMQ server .* started' -Dconfig.file="$folder/server.conf" org.elasticmq.server.Main

SQS_EMULATOR=elasticmq SQS_EMULATOR_URL=http://127.0.0.1:$port "$@"
