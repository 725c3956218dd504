# shellcheck shell=bash
# Sourced by the scripts that run a temporary Java server. Requires Java 17 or later and Maven.
# Creates the scratch directory $folder. On exit, stops the server and removes that directory.

for program in java mvn; do
    command -v "$program" >/dev/null ||
        { echo "${0##*/}: $program not found (Debian: apt-get install maven)" >&2; exit 1; }
done

# These programs are short-lived, so startup time matters more than peak speed.
jvm_options=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx1g)
jar_cache=$(dirname "${BASH_SOURCE[0]}")/../.integration/jars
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

# Sets $classpath to the artifacts and their dependencies, which are downloaded once.
resolve_classpath() { # GROUP:ARTIFACT:VERSION...
    local jars=$jar_cache/${1//:/-} coordinates group artifact version
    classpath="$jars/*"
    [ ! -d "$jars" ] || return 0
    {
        echo '<project><modelVersion>4.0.0</modelVersion>'
        echo '<groupId>local</groupId><artifactId>server</artifactId><version>0</version><dependencies>'
        for coordinates in "$@"; do
            IFS=: read -r group artifact version <<<"$coordinates"
            echo "<dependency><groupId>$group</groupId><artifactId>$artifact</artifactId>"
            echo "<version>$version</version></dependency>"
        done
        echo '</dependencies></project>'
    } >"$folder/pom.xml"
    MAVEN_OPTS="${jvm_options[*]} ${MAVEN_OPTS:-}" mvn --batch-mode --quiet --file "$folder/pom.xml" \
        org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies \
        -DoutputDirectory="$folder/jars" >&2
    mkdir -p "$jar_cache"
    mv "$folder/jars" "$jars"
}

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
start_server() { # PATTERN JAVA_ARGUMENT...
    local deadline=$((SECONDS + 180))
    java "${jvm_options[@]}" --class-path "$classpath" "${@:2}" >"$folder/log" 2>&1 &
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
