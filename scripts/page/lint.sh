#!/usr/bin/env bash
# Runs eslint on the dashboard, its browser test and the Node recipe, and tsc on the dashboard.
# Files of release 1e6cff7 are exempt.
set -euo pipefail
cd "$(dirname "$0")/../.."
source scripts/lib/ci.sh

dashboard=examples/dispatcher/src/admin/dashboard
exempt=(
    "$dashboard"/{api,dead-letters,main,parts,replays,sinks}.js
    scripts/page/walk.mjs
)
files() {
    printf '%s\n' "$@" | grep -vxFf <(printf '%s\n' "${exempt[@]}")
}
mapfile -t sources < <(files "$dashboard"/*.js)
mapfile -t tests < <(files scripts/page/*.mjs)

use_page_tools
PATH=$PWD/scripts/page/node_modules/.bin:$PATH

eslint --config scripts/page/eslint.config.mjs --max-warnings 0 "${sources[@]}" "${tests[@]}" examples/recipes/*.mjs

# `@ts-check` turns on checkJs for one file. The global option would include the exempt imports.
for source in "${sources[@]}"; do
    [ "$(head -n 1 "$source")" = '// @ts-check' ] || { echo "$source: must start with // @ts-check" >&2; exit 1; }
done
tsc --allowJs --strict --noEmit --target es2023 --module preserve "${sources[@]}"
