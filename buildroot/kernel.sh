#!/usr/bin/env bash
# Builds the kernel once and prints the folder that holds bzImage.
#
# PROA_KERNEL=debian prints that of Debian's kernel instead (debian-kernel.sh), and
# PROA_KERNEL=ready whichever is there without building.
#
# Our own configuration of Debian's linux-source-6.12, with all drivers built in. It is cached
# outside the clone under a hash of its inputs. PROA_KERNEL_TREE=DIR keeps the build tree in DIR,
# so that a configuration change recompiles only what it affects.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

source_tar=/usr/src/linux-source-6.12.tar.xz
key=$({
    # The source is installed only where the kernel is built.
    dpkg-query -W -f '${Version}\n' linux-source-6.12 2>/dev/null || echo none
    gcc --version | head -n 1
    cat buildroot/kernel.fragment buildroot/kernel.sh
} | content_key)
out=$cache_root/kernel-$key

case ${PROA_KERNEL:-own} in
own) ;;
debian) exec buildroot/debian-kernel.sh ;;
ready) [ -f "$out/bzImage" ] || exec buildroot/debian-kernel.sh ;;
*) echo "kernel: bad PROA_KERNEL '$PROA_KERNEL': give own, debian or ready" >&2; exit 1 ;;
esac

mkdir -p "$cache_root"
# Whoever comes second waits for the first and finds the kernel made.
exec 9>"$cache_root/kernel.lock"
flock 9
if [ ! -f "$out/bzImage" ]; then
    echo "building the kernel into $out (once, 20 to 30 minutes on 2 cores)" >&2
    mkdir -p "$out"
    work=${PROA_KERNEL_TREE:-$(mktemp -d "$cache_root/kernel-build.XXXXXX")}
    [ -n "${PROA_KERNEL_TREE:-}" ] || trap 'rm -rf "$work"' EXIT
    mkdir -p "$work"
    [ -f "$work/Makefile" ] || tar -xf "$source_tar" -C "$work" --strip-components=1
    # Fixed names and time: the same input gives the same kernel.
    export KBUILD_BUILD_TIMESTAMP='2025-01-01 00:00:00' KBUILD_BUILD_USER=proa KBUILD_BUILD_HOST=proa
    # Each kernel has a name of its own: /init tells by it whether the slot it
    # starts has the kernel that runs.
    export LOCALVERSION=-$key
    {
        make -C "$work" tinyconfig
        (cd "$work" && scripts/kconfig/merge_config.sh -m .config "$OLDPWD/buildroot/kernel.fragment")
        make -C "$work" olddefconfig
        make -C "$work" -j"$(nproc)" bzImage
    } >"$out/build.log" 2>&1 || { tail -n 30 "$out/build.log" >&2; exit 1; }
    cp "$work/.config" "$out/config"
    cp "$work"/modules.builtin{,.modinfo} "$out"
    cp "$work/arch/x86/boot/bzImage" "$out/bzImage.part"
    mv "$out/bzImage.part" "$out/bzImage"
fi
echo "$out"
