#!/usr/bin/env bash
# Has the providers' official SDKs validate the vectors that the ingest tests use, and the hooks
# that `dispatcher trigger` sends: providers.sh DISPATCHER
# Only the installation needs a network.
set -euo pipefail
dispatcher=$(realpath "${1:?the path of the dispatcher program is missing}")
cd "$(dirname "$0")/../.."

here=scripts/integration/providers
work=.integration/providers

# A separate environment: these SDKs conflict with the dependencies of boto3.
[ -x "$work/bin/python" ] || python3 -m venv "$work"
"$work/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$here/requirements.txt"
cp "$here/package.json" "$here/sdks.mjs" "$work"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$work"

"$work/bin/python" "$here/sdks.py" examples/dispatcher/src/ingest/tests/vectors.toml "$work/sdks.mjs" "$dispatcher"
