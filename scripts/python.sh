#!/usr/bin/env bash
# Usage: python.sh ARGUMENT...
#
# Runs the Python of .venv with the harness (scenarios/harness) and its requirements.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
requirements=$root/scripts/scenarios/requirements.txt
installed=$root/.venv/harness-requirements.txt

[ -x "$root/.venv/bin/python" ] || python3 -m venv "$root/.venv"
if ! cmp --silent "$requirements" "$installed"; then
    "$root/.venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$requirements"
    cp "$requirements" "$installed"
fi
PYTHONPATH=$root/scripts exec "$root/.venv/bin/python" -B -u "$@"
