#!/usr/bin/env bash
# A release that cannot use the TPM.
set -euo pipefail
rm "$1"/usr/lib/x86_64-linux-gnu/libtss2-tcti-device.so.*
