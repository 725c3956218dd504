#!/usr/bin/env bash
# Usage: timed.sh PROGRAM [ARGUMENT...]
#
# A Cargo runner that prints the time of each program, in the format of scripts/run_tests.py.

program=${1##*/}
# rustdoc starts each documentation test through the runner too.
[ "$program" != rust_out ] || exec "$@"

TIMEFORMAT="-- $CARGO_PKG_NAME/${program%-*}: %1R s elapsed; CPU %1U s user, %1S s system"
time "$@"
