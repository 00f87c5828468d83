# Sourced by the tests that compare what commands print.
# shellcheck shell=bash

fail() { echo "FAILED: $*" >&2; exit 1; }

# check NAME STATUS PATTERN COMMAND...: the command exits with STATUS, and its whole `output` matches PATTERN.
check() {
    local status=0
    output=$("${@:4}" 2>&1) || status=$?
    # shellcheck disable=SC2053 # it is a pattern
    [[ $status == "$2" && $output == $3 ]] || fail "$1: expected status $2 and"$'\n'"$3"$'\n'"but got $status and"$'\n'"$output"
    echo "ok: $1"
}
