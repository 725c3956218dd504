# shellcheck shell=bash
# Sourced by the scripts that run a temporary Java server. Requires Java 17 or later and Maven.

for program in java mvn; do
    command -v "$program" >/dev/null ||
        { echo "${0##*/}: $program not found (Debian: apt-get install maven)" >&2; exit 1; }
done

# These programs are short-lived, so startup time matters more than peak speed.
jvm_options=(-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx1g)
jar_cache=$(dirname "${BASH_SOURCE[0]}")/../../.integration/jars
# shellcheck source=scripts/lib/server.sh
source "$(dirname "${BASH_SOURCE[0]}")/server.sh"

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

resolve_kafka() {
    resolve_classpath org.apache.kafka:kafka_2.13:4.1.2 org.slf4j:slf4j-simple:1.7.36
}

# Prints one argument per line, for a program that starts its own servers.
print_java_command() {
    printf '%s\n' "$(command -v java)" "${jvm_options[@]}" --class-path "$classpath"
}

start_java_server() { # PATTERN JAVA_ARGUMENT...
    start_server "$1" java "${jvm_options[@]}" --class-path "$classpath" "${@:2}"
}
