#!/usr/bin/env bash
# Usage: with_nats.sh COMMAND...
#
# Starts a temporary nats-server with the stream HOOKS on a free loopback port, runs the command, and
# stops the server. The command receives NATS_URL.
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=scripts/lib/server.sh
source "$here/lib/server.sh"
PATH=$PATH:/usr/sbin

port=$(free_ports 1)
start_server 'Server is ready' nats-server --addr 127.0.0.1 --port "$port" --jetstream --store_dir "$folder"
python3 "$here/nats_stream.py" "$port"

NATS_URL=127.0.0.1:$port "$@"
