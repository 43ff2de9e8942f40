# shellcheck shell=bash
# Runs and times the steps of .ci/run, in the foreground or in the background. On exit, it stops the background jobs
# and prints the time of each step, and of the ten costliest tests in the file $test_times.

records=$(mktemp -d)
: >"$records/times"
# Process ids of the background jobs, by name.
declare -A job_ids=()
# Empty, except in a background job.
low_priority=()

# step NAME COMMAND...: runs a program. If it fails, ends the run, or the background job.
step() {
    local name=$1 from=$SECONDS status=0
    shift
    printf '==> %s\n' "$name"
    "${low_priority[@]}" "$@" || status=$?
    local seconds=$((SECONDS - from)) label=$name${low_priority[*]:+ (background)}
    if ((status != 0)); then
        record "$seconds" "$label FAILED"
        printf '==> %s FAILED after %d s\n' "$name" "$seconds" >&2
        exit 1
    fi
    record "$seconds" "$label"
    printf '==> %s: %d s\n' "$name" "$seconds"
}

# record SECONDS LABEL: adds a row to the table of times.
record() {
    printf '%5d:%02d  %s\n' $(($1 / 60)) $(($1 % 60)) "$2" >>"$records/times"
}

# start FUNCTION: runs the function's steps in the background at the lowest priority, and keeps their output.
start() {
    # The job gets a process group of its own, so that one signal reaches all that it has started.
    set -m
    (
        set +m
        trap '(($? == 0)) || announce_failure "$1"' EXIT
        low_priority=(at_lowest_priority)
        ("$1") >"$records/$1.log" 2>&1
    ) </dev/null &
    job_ids[$1]=$!
    set +m
}

# at_lowest_priority COMMAND...: runs a program that gives way to all others, in whatever session they run.
#
# Linux divides processor time among sessions first ("autogroup"), and `nice` counts only within one. So the program
# gets a session of its own, with the lowest priority among sessions. Linux refuses two such changes within 0.1 s.
at_lowest_priority() {
    local status=0
    # shellcheck disable=SC2016
    setsid bash -c 'for _ in {1..10}; do
        [[ -e /proc/self/autogroup ]] && ! echo 19 2>/dev/null >/proc/self/autogroup || break
        sleep 0.2
    done
    exec nice -n 19 "$@"' - "$@" &
    # The new session is outside the job's process group, so `finish` stops it by this file.
    echo "$!" >"$records/$!.session"
    wait "$!" || status=$?
    rm "$records/$!.session"
    return "$status"
}

announce_failure() {
    : >"$records/$1.failed"
    echo "==> $1 has failed in the background; its output follows later" >&2
}

# collect FUNCTION: waits for a background job, and prints its output. If the job has failed, ends the run.
collect() {
    local from=$SECONDS status=0
    printf '==> waiting for %s\n' "$1"
    wait "${job_ids[$1]}" || status=$?
    record $((SECONDS - from)) "waiting for $1"
    cat "$records/$1.log"
    rm "$records/$1.log"
    ((status == 0)) || exit 1
}

finish() {
    local id log
    for id in $(jobs -pr) $(cat "$records"/*.session 2>/dev/null); do
        kill -- "-$id" 2>/dev/null || true
    done
    # Shows the failures that were not collected. The output of other jobs would only bury the reason for the end.
    for log in "$records"/*.log; do
        if [[ -e ${log%.log}.failed ]]; then
            cat "$log"
        fi
    done
    record "$SECONDS" "in all"
    printf '\n   min:s  step\n'
    cat "$records/times"
    if [[ -e ${test_times:-} ]]; then
        echo
        head -n 11 "$test_times"
    fi
    rm -rf "$records"
}
trap finish EXIT
