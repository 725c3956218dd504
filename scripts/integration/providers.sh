#!/usr/bin/env bash
# Has the providers' official SDKs validate the vectors that the ingest tests use, and the hooks
# that `dispatcher trigger` sends: providers.sh DISPATCHER
# Only the installation needs a network.
set -euo pipefail
dispatcher=$(realpath "${1:?the path of the dispatcher program is missing}")
cd "$(dirname "$0")/../.."
source scripts/lib/ci.sh

here=scripts/integration/providers
work=.integration/providers

# A separate environment: these SDKs conflict with the dependencies of boto3.
install_once "$work" "$(cat "$here/requirements.txt")" install_python_packages "$work" "$here/requirements.txt"
use_node providers "$here/package.json" "$here/sdks.mjs"

"$work/bin/python" "$here/sdks.py" examples/dispatcher/src/ingest/tests/vectors.toml "$work/sdks.mjs" "$dispatcher"
