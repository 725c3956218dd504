#!/usr/bin/env bash
# Fails if a module imports one that its list below lacks, or if any crate has an import cycle:
# modules that import each other can only be understood together. Tests may import anything.
# Also fails if a plugin uses `dispatch_api::__private`.
set -euo pipefail
cd "$(dirname "$0")/.."

# allowed CRATE < LIST: each line names a module and the modules that it may import.
allowed() {
    while read -r module may; do
        find "$1"/src/"$module"{,.rs} -name '*.rs' ! -name tests.rs ! -path '*/tests/*' ! -path '*/simulation/*' 2>/dev/null |
            xargs sed -s '/^\(pub([a-z]*) \)\?mod tests {$/,$d' | grep -oE '\buse crate::[a-z_]+' | sort -u |
            grep -vxE "use crate::($module|${may// /|})" | sed "s|^|$1/src/$module: |" || true
    done
}

found=$(
    # The plugins, the small host and the tracing interceptor are examples for outsiders.
    grep -rn __private sink-sqs examples/sink-* examples/small-host examples/host-common/src/traces.rs --include='*.rs' || true
    # Only `__private` is hidden, so the rule above leaves them the documented API.
    git grep -A 1 '^ *#\[doc(hidden)\]' -- '*.rs' | grep -vE 'doc\(hidden\)|mod __private|^--$' || true
    # The contract may not reach an engine through an inline path or a name at the crate root either.
    find dispatch-api/src/contract -name '*.rs' ! -name tests.rs -exec sed -s '/^mod tests {$/,$d; /^ *\/\//d' {} + |
        grep -oE '\bcrate::[{A-Za-z_]+' | grep -vxE 'crate::(contract|support)' |
        sed 's|^|dispatch-api/src/contract: |' || true
    allowed sink-sqs <<'END'
handle host_identity options receive region send
send client errors http identity options telemetry wire
receive client errors options telemetry wire
client credentials errors http identity
errors credentials error_codes http wire
options configured credentials host_identity http region
http credentials
telemetry wire
identity configured credentials host_identity http region telemetry
configured region
host_identity -
region -
credentials -
error_codes -
wire -
END
    allowed dispatch-api <<'END'
dispatch contract plugin routes support
sender batch contract plugin routes support
consume contract plugin support
routes contract field filter plugin support value
filter contract field plugin value
field contract
plugin batch contract support value
batch contract support
contract support
support -
value -
END
    allowed examples/dispatcher <<'END'
notify config model status store
admin config health http ingest model reload routing status store
status config health ingest model reload routing store
reload claim_check config http ingest jobs model routing store tenant
config claim_check http ingest location model routing store
ingest health http model open_files routing store tenant
claim_check http jobs model store
replay model routing store tenant
health store
open_files store
http model tenant
store activity connector database jobs location machine model routing search store_error tenant wait
search activity database model tenant
jobs activity model
activity database model
connector database location store_error
database model store_error tenant
model store_error
routing model store_error tenant
location -
tenant -
store_error -
log_sink -
END
)
[ -z "$found" ] || { echo "$found" >&2; exit 1; }
python3 scripts/lib/import_cycles.py
