#!/usr/bin/env bash
# Runs an end-to-end scenario against the dispatcher binary. See --help and docs/performance.md.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)

[ -x "$root/.venv/bin/python" ] || python3 -m venv "$root/.venv"
"$root/.venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$root/scripts/scenarios/requirements.txt"
PYTHONPATH=$root/scripts exec "$root/.venv/bin/python" -B -u -m scenarios "$@"
