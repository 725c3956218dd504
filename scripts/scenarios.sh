#!/usr/bin/env bash
# Runs an end-to-end scenario against the dispatcher binary. See --help and scenarios/README.md.
exec "$(dirname "$0")/python.sh" -m scenarios "$@"
