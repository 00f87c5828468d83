#!/usr/bin/env bash
# Installs build/proa.deb in a fresh Debian and uses it there as somebody without a checkout:
# run.sh [SUITE], SUITE being trixie unless named.
#
# QEMU is left out, for it is larger than all the rest: apt says whether it would find it, and
# `proa cluster` has to say that it is missing. No root rights are needed.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../.."
. buildroot/apt.sh
. buildroot/cache.sh
suite=${1:-trixie}

archive=$(mktemp -d)
trap 'rm -rf "$archive"' EXIT
tar -xf build/proa.tar.zst -C "$archive"
# From any folder, and by relative links.
[ "$("$archive/proa/bin/fleetctl" version)" = "$("$archive/proa/bin/proa" fleetctl version)" ]
cmp "$archive/proa/share/proa/proa.img.zst" build/proa.img.zst
(cd build && sha256sum --quiet --check SHA256SUMS)
lintian --display-level '>=error' --fail-on error --allow-root build/proa.deb

for program in proa proa-qemu proa-release; do
    "$archive/proa/bin/$program" --version | grep -E '\(commit [0-9a-z]+(-dirty)?\)$'
    for path in "$PWD" "${CARGO_HOME:-$HOME/.cargo}" "${RUSTUP_HOME:-$HOME/.rustup}" "$cache_root"; do
        if grep -aoE "$path/[[:print:]]{0,80}" "$archive/proa/bin/$program"; then
            echo "$program contains the builder's path $path" >&2
            exit 1
        fi
    done
done

# The SBOM lists exactly the files and symbolic links of the slot that is shipped.
unsquashfs -quiet -no-progress -d "$archive/slot" build/slot
diff <(cd "$archive/slot" && find . ! -type d | LC_ALL=C sort) \
    <(sed -n 's/^ *"fileName": "\(.*\)",$/\1/p' build/sbom.spdx.json | LC_ALL=C sort)
grep -q 'GNU GENERAL PUBLIC LICENSE' "$archive"/{slot/usr/share,proa/share/proa}/licenses/common-licenses/GPL-2

echo "deb $debian $suite main" | mmdebstrap --quiet --variant=apt --architectures=amd64 --format=null \
    --customize-hook="copy-in build/proa.deb $here/in-root.sh /root" \
    --customize-hook='chroot "$1" sh /root/in-root.sh' \
    "$suite" - -
echo "== the package works in Debian $suite"
