#!/usr/bin/env bash
# Runs a command that runs tests, and lists the tests that were skipped: suite.sh COMMAND...
set -euo pipefail

PROA_SKIPPED=$(mktemp -d)/skipped
export PROA_SKIPPED
touch "$PROA_SKIPPED"
trap 'rm -rf "${PROA_SKIPPED%/*}"' EXIT

# Tests that need root call sudo without a prompt. Ask for the password once, and keep it valid.
if [ "$(id -u)" -ne 0 ] && [ -t 0 ] && command -v sudo >/dev/null &&
    { sudo -n true 2>/dev/null || sudo -v -p 'Some tests need root. Password for %p: '; }; then
    while sleep 30 && kill -0 $$ && sudo -n true; do :; done >/dev/null 2>&1 &
fi

"$@"

if [ -s "$PROA_SKIPPED" ]; then
    sort -u "$PROA_SKIPPED"
    echo "== no test failed, but these were skipped"
elif [ "${DRY_RUN:-0}" = 0 ]; then
    echo "== all tests passed"
fi
