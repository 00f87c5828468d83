#!/usr/bin/env bash
# A release whose daemons all run, but whose container runtime starts nothing.
set -euo pipefail
ln -sf false "$1/usr/bin/crun"
