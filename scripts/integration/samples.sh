#!/usr/bin/env bash
# Usage: samples.sh DISPATCHER
#
# Runs the programs of examples/recipes, and validates and runs the files of examples/deploy.
# `worker` must be in the same directory as DISPATCHER. Only the installation needs a network.
set -euo pipefail
dispatcher=$(realpath "${1:?expected the path of the dispatcher}")
cd "$(dirname "$0")/../.."
source scripts/ci.sh
trap 'wait; end_step' EXIT

here=scripts/integration/samples
node_project=.integration/recipes

step "installing what the samples need"
PATH=$PATH:/usr/sbin
require_program nginx
require_program systemd-analyze systemd
scripts/with_postgres.sh true
mkdir -p "$node_project"
cp examples/recipes/{package.json,consumer.mjs} "$node_project"
npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$node_project" &
npm=$!
[ -x .venv/bin/python ] || python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check --no-compile --requirement "$here/requirements.txt"
wait "$npm"

step "the recipes and the deployment samples"
export PYTHONPATH=scripts
.venv/bin/python -B "$here/recipes.py" "$dispatcher" "$node_project/consumer.mjs" &
recipes=$!
.venv/bin/python -B "$here/deploy.py" "$dispatcher"
wait "$recipes"
