#!/usr/bin/env bash
# Builds a release from a package's programs, for `proa-release rebuild`: rebuild.sh PROGRAMS SHARE OUTPUT
#
# This runs in the unpacked recipe of package.sh. SHARE is that package's share/proa. The caller sets PROA_VERSION,
# PROA_PACKAGES, PROA_KEYS and PROA_PUBLIC. Other versions of that tool call this script too, so its interface must stay.
set -euo pipefail
umask 022
programs=$1 share=$2 output=$3
cd "$(dirname "$0")/.."
. buildroot/cache.sh
. ./settings.sh
export PROA_RELEASE=$programs/proa-release PROA_LINKED=$PWD/linked

missing=()
for pair in objcopy:binutils cpio:cpio mkfs.vfat:dosfstools mkfs.ext4:e2fsprogs depmod:kmod mmdebstrap:mmdebstrap \
    mcopy:mtools mksquashfs:squashfs-tools xz:xz-utils zstd:zstd; do
    command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
done
[ ${#missing[@]} -eq 0 ] || { echo "rebuild: tools are missing; run \`sudo apt install ${missing[*]}\`" >&2; exit 1; }

mkdir -p build "$output"
ln -sfn "$share/demo-images" build/demo-images
buildroot/image.sh "$programs/proa"
# Each of these leaves a core idle for much of its time.
buildroot/package.sh "$programs" &
status=0
buildroot/release.sh || status=$?
wait $!
[ $status -eq 0 ] || exit $status
cp -t "$output" "$programs/proa" build/{proa.img.zst,proa.deb,proa.tar.zst,sbom.spdx.json,packages.list} \
    "build/releases/$PROA_VERSION"/{release.json,*.payload}
