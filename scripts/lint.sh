#!/usr/bin/env bash
# Runs ruff and mypy on Python files and shellcheck on shell scripts. Files of release 1e6cff7 are exempt.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/ci.sh
git rev-parse --git-dir >/dev/null 2>&1 || fail "needs a git clone, to list the files"

# Listed by name, so that the check needs no git history.
exempt=(
    scripts/{boto3_operations,nats_stream}.py
    scripts/integration/{emulator,enqueue}.py
    scripts/{boto3,imports,nats,page,with_postgres}.sh
)
files() {
    git ls-files --cached --others --exclude-standard -- "$@" "${exempt[@]/#/:!}"
}
mapfile -t python < <(files '*.py')
mapfile -t shell < <(files '*.sh' .ci/run)

use_python

keep_going
.venv/bin/shellcheck --external-sources "${shell[@]}"
.venv/bin/ruff check "${python[@]}"
.venv/bin/ruff format --check "${python[@]}"
.venv/bin/mypy --strict "${python[@]}"
report_failures
