#!/usr/bin/env bash
# Runs the axum embedding example: one hook must be delivered, and one without the token rejected.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

cargo build --quiet --locked --example embedded
program=$(target_dir)/debug/examples/embedded
folder=$(mktemp -d)
cd "$folder"
touch log
PORT=0 "$program" >log 2>&1 &
trap 'kill $! 2>/dev/null || true; cat log; rm -rf "$folder"' EXIT

logged() {
    timeout 60 sh -c "until grep -m 1 -o '$1' log; do sleep 0.1; done"
}
status() {
    curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}' "$@"
}

url=$(logged 'http://.*')
[ "$(status "$url/")" = 200 ]
[ "$(status "$url/webhooks/shop" -d '{}')" = 401 ]
[ "$(status "$url/webhooks/shop" -d '{}' -H 'Authorization: Bearer an-example-token')" = 201 ]
logged log_sink
kill $!
wait $!
