#!/usr/bin/env bash
# Runs the compiled tests according to tests/plan.txt: run.sh test|prove
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

# Identifies the working tree, with its uncommitted changes.
source_tree() (
    GIT_INDEX_FILE=$(mktemp -d)/index
    export GIT_INDEX_FILE
    trap 'rm -r "${GIT_INDEX_FILE%/*}"' EXIT
    git add --all && git write-tree
)

tree=$(source_tree 2>/dev/null || date +%s%N | content_key)
programs=$PWD/target/x86_64-unknown-linux-gnu
# Tests must never reach the cluster in a developer's own context.
export PROA_BIN=$programs/release/proa PROA_CONFIG_DIR=$PWD/target/contexts
# Each tree has its own seed: a repeated run is reproducible, and every change is tried with other inputs.
seed=$((16#${tree:0:12}))
# A result also depends on the image's packages and on the optional test inputs.
inputs=$(cat build/packages.list - <<<"${PROA_STACKS:-} ${PROA_PROVISIONING_FILES:-} ${UNITS:-}" | content_key)
exec "$programs/debug/test-runner" "$1" target/tests.json $seed "$cache_root/prove-$tree-$inputs"
