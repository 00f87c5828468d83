#!/usr/bin/env bash
# Types the README's commands, but for `make test`, which CI types: the cluster of `make run`
# has three machines that serve its page.
set -eEuo pipefail
cd "$(dirname "$0")/../.."
. tests/package/prompt.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'tail -n 50 "$work"/{shown,machines,units,value} >&2' ERR
grep "^make run " README.md >"$work/run"
cluster "$work/run" "$work"
echo "== the README's commands can be typed"
