#!/usr/bin/env bash
# A good release whose files have other offsets in the slot, as after the update of a package.
# The updater skips unchanged blocks, so it would otherwise write almost nothing.
set -euo pipefail
head -c $((RANDOM + 1)) /dev/urandom >"$1/.padding"
