#!/usr/bin/env bash
# Checks the manual's links, configuration examples, shell blocks and generated pages. --write
# regenerates those pages.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

# The reference lists every plugin.
use_programs --workspace --features dispatcher/kafka,worker/kafka
PYTHONPATH=scripts python3 -B -m manual "$@"
