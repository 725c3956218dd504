#!/usr/bin/env bash
# Usage: python.sh ARGUMENT...
#
# Runs the Python of .venv, with the harness (scenarios/harness) and the packages of lib/requirements.txt.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
(cd "$root" && source scripts/lib/ci.sh && use_python)
PYTHONPATH=$root/scripts exec "$root/.venv/bin/python" -u "$@"
