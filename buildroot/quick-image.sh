#!/usr/bin/env bash
# Builds the image of `make run` and the tests in build/quick: quick-image.sh BINARY
#
# It has a directory of its own, so that nobody installs it in place of the shipped image.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/release-tool.sh

mkdir -p build/quick
ln -sfn "$(keys_folder)" build/quick/keys
ln -sfn "$(readlink build/demo-images)" build/quick/demo-images
PROA_DOWNLOAD_LEVEL=1 buildroot/image.sh "$1" build/quick
