#!/usr/bin/env bash
# A release whose kernel waits forever, before /init and the watchdog's driver start.
set -euo pipefail
"$(dirname "$0")/kernel-panic.sh" "$1"
echo root=/dev/sdz rootwait >>"$1/usr/lib/x86_64-linux-gnu/kernel/parameters"
