#!/usr/bin/env bash
# Tests the dashboard in Chromium, which it installs from Debian if necessary.
#   --screenshots DIR  saves each view
#   --assets DIR       serves the dashboard from DIR instead of the binary
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/ci.sh
require_program chromium

cargo build --quiet --package dispatcher
npm ci --prefix scripts/page --silent --no-audit --no-fund
node scripts/page/walk.mjs "$@"
