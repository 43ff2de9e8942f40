# shellcheck shell=bash
# What the scripts of this folder share: a temporary folder $work, and background jobs that end with the script.

work=$(mktemp -d)
finish() {
    local status=$? job
    for job in $(jobs -pr); do
        kill -KILL "$job"
    done
    wait 2>/dev/null
    ((status == 0)) || tail -n 20 "$work"/*.log >&2
    rm -rf "$work"
}
trap finish EXIT

# until_true WHAT COMMAND...: repeats the command until it succeeds, for up to five minutes.
until_true() {
    local deadline=$((SECONDS + 300))
    until "${@:2}"; do
        ((SECONDS < deadline)) || { echo "gave up waiting until $1" >&2 && exit 1; }
        sleep 0.5
    done
}

# start_dev PROGRAM [FLAG...]: starts `dev` on free ports, with its data in $work/data. Sets $dev and FLOWSTONE_SERVER.
start_dev() {
    "$1" dev --port 0 --data-dir "$work/data" "${@:2}" >"$work/dev.log" 2>&1 &
    # shellcheck disable=SC2034
    dev=$!
    until_true "the broker is ready" grep -qsE '(is|are) ready' "$work/dev.log"
    FLOWSTONE_SERVER=$(awk '$1 == "clients" { print $2; exit }' "$work/dev.log")
    export FLOWSTONE_SERVER
}
