#!/usr/bin/env bash
# Usage: realistic_sqs.sh SUITE FIRST_SEED LAST_SEED [SEEDS_AT_ONCE]
#
# Runs the suite for an AWS account against the test server's realistic mode, once for each seed.
# SUITE is the program sink-sqs/conformance_live. It mostly waits, so four seeds run at once.
set -euo pipefail

run_seed() { # SUITE SEED
    local output status=0
    # The suite inherits nothing, so it cannot find a real account.
    output=$(env -i AWS_EC2_METADATA_DISABLED=true REQUIRE_LIVE=1 SQS_REALISTIC_SEED="$2" "$1" --quiet 2>&1) || status=1
    printf 'SQS_REALISTIC_SEED=%s: exit status %s\n%s\n\n' "$2" "$status" "$output"
    return "$status"
}
export -f run_seed

seq "$2" "$3" | xargs -n 1 -P "${4:-4}" bash -c 'run_seed "$@"' bash "$1"
