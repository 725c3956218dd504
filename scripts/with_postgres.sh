#!/usr/bin/env bash
# Usage: with_postgres.sh COMMAND...
#
# Starts a temporary PostgreSQL server on a free port, runs the command, and stops the server. The
# command receives POSTGRES_URL, POSTGRES_CERT (the server's certificate), POSTGRES_BIN and
# POSTGRES_CRASH (a program that crashes and restarts the server).
#
# POSTGRES_BIN selects the directory of the server's programs. The default is the newest installed
# version. POSTGRES_OPTIONS adds options of the server, such as `-c fsync=off`.
set -euo pipefail

newest() {
    printf '%s\n' /usr/lib/postgresql/*/bin "$(pg_config --bindir 2>/dev/null || echo /usr/bin)" | sort -V |
        while read -r bin; do [ ! -x "$bin/initdb" ] || echo "$bin"; done | tail -1
}
bin=${POSTGRES_BIN:-$(newest)}
[ -n "$bin" ] || { echo "with_postgres.sh: PostgreSQL not found (Debian: apt-get install postgresql)" >&2; exit 1; }
[ -x "$bin/initdb" ] || { echo "with_postgres.sh: no initdb in '$bin'; check POSTGRES_BIN" >&2; exit 1; }
# The server refuses to run as root.
as_owner=()
[ "$(id -u)" != 0 ] || as_owner=(runuser -u postgres --)
folder=$(mktemp -d)
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj "/CN=a test" \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
    -keyout "$folder/key" -out "$folder/cert" 2>/dev/null
[ "$(id -u)" != 0 ] || chown postgres "$folder" "$folder/key"
stop() {
    (cd / && "${as_owner[@]}" "$bin/pg_ctl" --pgdata "$folder/data" --mode immediate stop >/dev/null 2>&1) || true
    rm -rf "$folder"
}
trap stop EXIT
port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
(cd / && "${as_owner[@]}" "$bin/initdb" --pgdata "$folder/data" --no-sync --encoding UTF8 --auth trust --username postgres >"$folder/log"
    "${as_owner[@]}" "$bin/pg_ctl" --pgdata "$folder/data" --wait --log "$folder/data/log" \
        --options "-p $port -k $folder -c listen_addresses=127.0.0.1 -c max_connections=300 -c ssl=on -c ssl_cert_file=$folder/cert -c ssl_key_file=$folder/key ${POSTGRES_OPTIONS:-}" start >>"$folder/log") || { cat "$folder/log" >&2; exit 1; }
{
    echo '#!/usr/bin/env bash'
    echo 'cd /'
    printf '%q ' "${as_owner[@]}" "$bin/pg_ctl" restart --silent --mode immediate --pgdata "$folder/data" --log "$folder/data/log"
} >"$folder/crash"
chmod +x "$folder/crash"
export POSTGRES_CRASH=$folder/crash
POSTGRES_URL=postgres://postgres@127.0.0.1:$port/ POSTGRES_CERT=$folder/cert POSTGRES_BIN=$bin "$@"
