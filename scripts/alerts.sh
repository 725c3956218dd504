#!/usr/bin/env bash
# Checks and tests the Prometheus alert rules with promtool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh
require_program promtool prometheus

rules=examples/dispatcher/prometheus
promtool check rules "$rules/alerts.yml"
promtool test rules "$rules/alerts.test.yml"
grep -oE 'ankusa_\w+' "$rules/alerts.yml" | while read -r metric; do
    grep -qw "$metric" docs/reference/metrics.md || { echo "alerts.yml: no metric $metric" >&2; exit 1; }
done
