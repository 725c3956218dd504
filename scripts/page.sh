#!/usr/bin/env bash
# Tests the dashboard in Chromium.
#   --screenshots DIR  saves each view
#   --assets DIR       serves the dashboard from DIR instead of the binary
#   --only PATTERN     runs the checks whose names match
#   --picture          only retakes the README's screenshot
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh
require_program chromium

use_programs --features dispatcher/kafka,worker/kafka
use_page_tools
if [ "${1:-}" = --picture ]; then
    node scripts/page/picture.mjs
else
    scripts/with_kafka.sh scripts/with_nats.sh node scripts/page/walk.mjs "$@"
fi
