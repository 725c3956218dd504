#!/usr/bin/env bash
# Runs the programs of examples/recipes, and validates and runs the files of examples/deploy. Only
# the installation of packages needs a network.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/lib/ci.sh
trap wait EXIT

require_program nginx
require_program systemd-analyze systemd
use_programs
use_node recipes examples/recipes/{package.json,consumer.mjs}

here=scripts/integration/samples
dispatcher=$(command -v dispatcher)
scripts/python.sh "$here/recipes.py" "$dispatcher" .integration/recipes/consumer.mjs &
recipes=$!
scripts/python.sh "$here/deploy.py" "$dispatcher"
wait "$recipes"
