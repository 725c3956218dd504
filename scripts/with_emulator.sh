#!/usr/bin/env bash
# Usage: with_emulator.sh moto COMMAND...
#
# Starts a temporary SQS emulator on a free loopback port, runs the command in the root of the
# repository, and stops the emulator. The command receives SQS_EMULATOR and SQS_EMULATOR_URL.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh
source scripts/lib/server.sh

[ "${1:-}" = moto ] || fail "expected moto"
port=$(free_ports 1)
use_python
start_server 'Running on' .venv/bin/python scripts/integration/locked_moto.py -H 127.0.0.1 -p "$port"

SQS_EMULATOR=$1 SQS_EMULATOR_URL=http://127.0.0.1:$port "${@:2}"
