#!/usr/bin/env bash
# A release whose kernel panics before /init starts.
set -euo pipefail
"$(dirname "$0")/kernel-other.sh" "$1"
echo rdinit=/missing >>"$1/usr/lib/x86_64-linux-gnu/kernel/parameters"
