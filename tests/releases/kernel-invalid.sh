#!/usr/bin/env bash
# A release whose kernel cannot be loaded, because its boot sector has no signature.
set -euo pipefail
"$(dirname "$0")/kernel-other.sh" "$1"
printf '\0\0' | dd of="$1/usr/lib/x86_64-linux-gnu/kernel/vmlinuz" bs=1 seek=510 conv=notrunc status=none
