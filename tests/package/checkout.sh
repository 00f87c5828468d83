#!/usr/bin/env bash
# Copies what builds images and packages into a directory, so that a test leaves `build` alone: checkout.sh DIR
set -euo pipefail
mkdir -p "$1/build"
image=$(realpath "${PROA_IMAGE_DIR:-build/quick}")
cp -r "$(dirname "$0")"/../../{buildroot,LICENSE,SECURITY.md} "$1"
ln -s "$image/demo-images" "$1/build"
