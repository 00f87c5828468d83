#!/usr/bin/env bash
# Starts the test runner: run.sh test|prove|nightly|bench, or run.sh one NAME
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

runner=target/x86_64-unknown-linux-gnu/debug/test-runner
# Tests must never reach the cluster in a developer's own context.
export PROA_CONFIG_DIR=$PWD/target/contexts
if [ "$1" = one ]; then
    cargo build --quiet --workspace --locked --bin test-runner
    exec $runner "$@"
fi
exec $runner "$1" target/tests.json "$cache_root/passed"
