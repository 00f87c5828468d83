#!/usr/bin/env bash
# Checks the sizes of updates to the image in build/: payload-sizes.sh [OLD]
#
# The delta is from a release that differs only in its binary, OLD. The default is the worst case: an
# unrelated program.
set -euo pipefail
old=$(realpath "${1:-/usr/bin/bash}")
cd "$(dirname "$0")/.."
. buildroot/release-tool.sh

most_full=$((110 << 20))
most_delta_percent=15

work=$(mktemp -d build/payload-sizes.XXXXXX)
trap 'rm -rf "$work"' EXIT

payload() { # OPTION...
    "$release_tool" payload --new build/slot --rsa-key "$(keys_folder)/payload-key.pem" -o "$work/payload" "$@" &&
        stat -c %s "$work/payload"
}
mib() { awk -v b="$1" 'BEGIN { printf "%.1f MiB", b / 1048576 }'; }

full=$(payload)
echo "full update: $(mib "$full") of at most $(mib $most_full)"
[ "$full" -le $most_full ] || { echo "the full update is over its budget" >&2; exit 1; }

printf '#!/bin/sh\ninstall -m 755 "$BINARY" "$1/usr/bin/proa"\n' >"$work/hook"
chmod +x "$work/hook"
BINARY=$old buildroot/variant.sh 0.0.1 "$work/old" "$work/hook" >/dev/null
delta=$(payload --old "$work/old")
echo "delta for a new binary: $(mib "$delta"), $((100 * delta / full)) % of a full update, of at most $most_delta_percent %"
[ $((delta * 100)) -le $((full * most_delta_percent)) ] || { echo "the delta is over its budget" >&2; exit 1; }
