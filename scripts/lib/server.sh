# shellcheck shell=bash
# Sourced by the scripts that run a temporary server. Creates the scratch directory $folder. On exit,
# stops the server and removes that directory.

folder=$(mktemp -d)
server=

stop_server() {
    if [ -n "$server" ]; then
        # The data is discarded, so a graceful shutdown would only take time.
        kill -KILL "$server" 2>/dev/null || true
        wait "$server" 2>/dev/null || true
    fi
    rm -rf "$folder"
}
trap stop_server EXIT

# Prints distinct free loopback ports on one line. They are below the ephemeral range, so that no
# outgoing connection takes one while the server starts.
free_ports() { # COUNT
    python3 - "$1" <<'PY'
import contextlib, random, socket, sys
ports = set()
while len(ports) < int(sys.argv[1]):
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.bind(("127.0.0.1", random.randrange(20000, 32000)))
        ports.add(probe.getsockname()[1])
print(*ports)
PY
}

# Starts the server and waits until its log matches the pattern.
start_server() { # PATTERN COMMAND...
    local deadline=$((SECONDS + 180))
    "${@:2}" >"$folder/log" 2>&1 &
    server=$!
    until grep -qs "$1" "$folder/log"; do
        if ! kill -0 "$server" 2>/dev/null || ((SECONDS > deadline)); then
            tail -n 50 "$folder/log" >&2
            echo "${0##*/}: the server did not start" >&2
            exit 1
        fi
        sleep 0.2
    done
}
