#!/usr/bin/env bash
# Packs a tree as one release of the system: slot.sh TREE VERSION FILE
#
# FILE gets what a slot partition holds: a squashfs, and behind it the hash tree
# that dm-verity checks it with. Prints the root hash, the name of what is in it.
#
# The binary, systemd and the libraries change often and are not compressed, so that an update
# can send their differences. PROA_SLOT_LEVEL is the zstd level of the other files (default 15).
set -euo pipefail
umask 022
tree=$(realpath "$1") version=$2 out=$(realpath -m "$3")
cd "$(dirname "$0")/.."
. buildroot/release-tool.sh

fail() { echo "slot: $*" >&2; exit 1; }

# As the machines' updater reads it: numbers with dots, then perhaps -pre or +build.
[[ $version =~ ^[0-9]+(\.[0-9]+){0,3}(-[0-9A-Za-z.-]+)?(\+[0-9A-Za-z.-]+)?$ ]] ||
    fail "bad version '$version': expected a form such as 1.2.3 or 1.2.3-rc1"

# The slots of the oldest installations, which an update cannot enlarge.
most_bytes=$((${PROA_SLOT_MIB:-192} << 20))
export SOURCE_DATE_EPOCH=1735689600 TZ=UTC

cat >"$tree/usr/lib/os-release" <<ENDFILE
ID=proa
NAME=Proa
PRETTY_NAME="Proa $version"
VERSION_ID=$version
IMAGE_ID=proa
IMAGE_VERSION=$version
ENDFILE
find "$tree" -exec touch -hd "@$SOURCE_DATE_EPOCH" {} +

order=$(mktemp)
trap 'rm -f "$order"' EXIT
# Files of the lowest priority come last: what changes with each release stands
# where a change of its length moves nothing else.
while read -r file priority; do
    if [ -e "$tree/$file" ]; then echo "$file $priority"; fi
done >"$order" <<ENDFILE
usr/lib/x86_64-linux-gnu/kernel -100
usr/share/proa/keys.json -200
usr/share/proa/packages-date -200
usr/lib/os-release -200
usr/bin/proa -300
ENDFILE
often_changed='pathname(usr/bin/proa) || subpathname(usr/lib/systemd) || subpathname(usr/lib/x86_64-linux-gnu)'
# The download compresses these small, similar files much better together.
similar='subpathname(usr/share/licenses) || subpathname(usr/share/zoneinfo)'
rm -f "$out" "$out.part"
mksquashfs "$tree" "$out.part" -quiet -no-progress -all-root -noappend -no-xattrs -no-exports \
    -no-fragments -noI -noF -noX -comp zstd -Xcompression-level "${PROA_SLOT_LEVEL:-15}" -sort "$order" \
    -action "uncompressed @ $often_changed || $similar" >/dev/null
"$release_tool" seal "$out.part" --version "$version"
[ "$(stat -c %s "$out.part")" -le $most_bytes ] ||
    fail "the root file system is larger than a slot of $((most_bytes >> 20)) MiB"
mv "$out.part" "$out"
