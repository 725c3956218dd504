#!/usr/bin/env bash
# Usage: story.sh [bash|zsh]...
#
# Pastes the recipes of the quickstart, tenants, `send` and backup into interactive shells, one after
# the other in one folder, and checks their outcomes. They use the default ports.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh

require_program curl
require_program zsh
use_programs
PYTHONPATH=scripts python3 -B -u -m manual.story "$@"
