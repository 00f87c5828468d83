#!/usr/bin/env bash
# Types the commands of docs/package.md as they stand there, in a fresh Debian that has
# build/proa.deb and build/proa.tar.zst: typed.sh [--archive] [SUITE...], trixie and bookworm unless named.
# With --archive, the archive boots a second cluster.
#
# apt installs QEMU with the package, and `proa cluster` boots its machines. They are emulated,
# for there is no /dev/kvm in that Debian.
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../.."
. buildroot/apt.sh
. tests/package/manual.sh
with_archive=
if [ "${1:-}" = --archive ]; then with_archive=yes && shift; fi
[ $# -gt 0 ] || set -- trixie bookworm

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
reader=$work/reader
mkdir -p "$reader"/{build,manual}
cp build/proa.{deb,tar.zst} "$reader/build"
cp "$here"/{prompt,typed-set-up,typed-in-root}.sh "$reader"
(cd build && sha256sum proa.img) >"$reader/image.sha256"

block 'apt install ./build/proa.deb' docs/package.md >"$reader/manual/package"
[ -z "$with_archive" ] || block 'tar -xf' docs/package.md >"$reader/manual/archive"
block '/usr/lib/proa/bin:' docs/package.md >"$reader/manual/names"
# The reader's stick is a file.
block 'dd of=' docs/package.md | sed 's,/dev/STICK,proa.img,' >"$reader/manual/stick"

# apt does as on any Debian, and the reader says yes.
options=(--aptopt='APT::Install-Recommends "true"' --aptopt='APT::Get::Assume-Yes "true"')
for suite; do
    # shellcheck disable=SC2016 # mmdebstrap says where the root is
    echo "deb $debian $suite main" | mmdebstrap --quiet --variant=apt --architectures=amd64 --format=null \
        "${options[@]}" --include=iproute2,passwd,sudo \
        --customize-hook="copy-in $reader /home" \
        --customize-hook='chroot "$1" sh /home/reader/typed-set-up.sh' \
        "$suite" - -
    echo "== docs/package.md can be typed in Debian $suite"
done
