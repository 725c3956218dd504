# shellcheck shell=bash
# Sourced by .ci/run. Runs one job at a time in the CPU time that the foreground leaves idle.
# The job can be starved for minutes, so it must have no timeouts.

background_job=
background_log=

# If the job fails, the script exits as soon as its current foreground command has ended.
start_background() { # COMMAND...
    background_log=$(mktemp)
    echo "== in the background: $*" | tee "$background_log"
    trap 'exit 1' USR1
    # Job control gives the job a process group, so that all of it can be stopped.
    set -m
    {
        chrt --idle 0 "$@" && exit
        echo "== FAILED in the background: $*"
        kill -USR1 $$
        exit 1
    } </dev/null >>"$background_log" 2>&1 &
    background_job=$!
    set +m
}

wait_for_background() {
    wait "$background_job"
    stop_background
}

# Stops what remains of the job, and prints its output.
stop_background() {
    [ -n "$background_job" ] || return 0
    # The ID of a job that has ended may belong to another process by now.
    if [ -n "$(jobs -pr)" ]; then
        kill -- "-$background_job" 2>/dev/null || true
    fi
    cat "$background_log"
    rm "$background_log"
    background_job=
}
