#!/usr/bin/env bash
# Checks that the image does not depend on who builds it: builder.sh PROGRAMS
#
# Builds it again from the same programs and keys, with umask 077: as nobody if this runs as root, and otherwise
# as root. That user's cache has only a package list that the archive can no longer serve.
set -euo pipefail
programs=$(realpath "$1")
cd "$(dirname "$0")/../.."

if [ "$(id -u)" -eq 0 ]; then
    other=nobody as_root=()
else
    other=root as_root=(sudo --non-interactive --preserve-env)
fi

work=$(mktemp -d)
trap '"${as_root[@]}" rm -rf "$work"' EXIT
chmod 755 "$work"

list=$(PROA_CACHE=$work/lists PROA_PACKAGES=current buildroot/packages.sh)
own=build
if ! cmp --silent "$list" build/packages.list; then
    own=$work/own
    PROA_PACKAGES=$list buildroot/image.sh "$programs/proa" "$own"
fi

# The SBOM needs Cargo, and the other user may have no access to this user's.
sysroot=$(rustc --print sysroot)
install -D -t "$work/rust/bin" "$sysroot"/bin/{cargo,rustc}
install -D -t "$work/rust/lib" "$sysroot"/lib/*.so*

(
    umask 077
    mkdir -p "$work/home/cache"
    git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents --no-dereference -t "$work/home"
    cp -R "$programs"/proa{,-release} build/keys "$work/home"
    cd "$work/home"
    name=${list##*/}
    sed 's/^bash .*/bash 1.0-1/' "$list" >"cache/${name%-????-??-??}-2020-01-01"
    "${as_root[@]}" chown -R "$other" .
    "${as_root[@]}" setpriv --reuid "$other" --regid "$(id -g "$other")" --clear-groups \
        env HOME="$PWD" PATH="$work/rust/bin:/usr/bin" CARGO_HOME="$PWD/cargo" PROA_CACHE="$PWD/cache" \
        PROA_RELEASE="$PWD/proa-release" PROA_KEYS="$PWD/keys" PROA_PACKAGES=last \
        sh -ec 'buildroot/debian.sh >/dev/null; buildroot/image.sh ./proa'
)

# The listing names the files that differ; the comparison of the disks also covers their contents.
diff <(unsquashfs -lln "$own/slot") <("${as_root[@]}" unsquashfs -lln "$work/home/build/slot")
"${as_root[@]}" cmp "$own/proa.img" "$work/home/build/proa.img"
unsquashfs -lln "$own/slot" usr/bin/sudo | grep '^-rwsr-xr-x 0/0 '
echo "== $(id -un) and $other build identical images"
