#!/usr/bin/env bash
# Usage: timed.sh PROGRAM [ARGUMENT...]
#
# A Cargo runner that prints the time of each program, in the format of scripts/run_tests.py.

program=${1##*/}
# rustdoc uses the runner too, and then omits the variable that gives each test its own process.
[ "$program" != rust_out ] || RUSTDOC_DOCTEST_BIN_PATH=$1 exec "$@"

TIMEFORMAT="-- $CARGO_PKG_NAME/${program%-*}: %1R s elapsed; CPU %1U s user, %1S s system"
time "$@"
