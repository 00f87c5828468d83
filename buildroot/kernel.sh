#!/usr/bin/env bash
# Selects the kernel's files from the unpacked Debian packages, once, and prints their directory: kernel.sh DEBIAN
#
#   vmlinuz, parameters   the kernel and its default parameters
#   modules/RELEASE/      the modules of modules.txt
#   SECTION.index         for /init, a line per driver: its name, the files to load, and its devices' aliases
#   VENDOR.cpio           CPU microcode; Intel's only with PROA_INTEL_MICROCODE=1
#   *.sha256              checksums by which /init recognizes what the machine was booted with
set -euo pipefail
shopt -s inherit_errexit
umask 022
debian=$1
cd "$(dirname "$0")/.."
. buildroot/cache.sh
. buildroot/archives.sh

fail() { echo "kernel: $*" >&2; exit 1; }

with_intel=${PROA_INTEL_MICROCODE:-0}
[[ $with_intel == [01] ]] || fail "invalid PROA_INTEL_MICROCODE '$with_intel'; expected 1 or 0"
config=buildroot/overlay/usr/lib/modprobe.d/proa.conf
key=$(cat buildroot/{archives.sh,kernel.sh,kernel-parameters.txt,modules.txt} $config - <<<"${debian##*/} $with_intel" | content_key)
out=$cache_root/kernel-$key

# Prints the files that loading a module takes, in order. A built-in driver has none.
files_of() {
    modprobe -C $config -d "$work/all" -S "$release" --show-depends "$1" |
        awk -v root="$work/all/lib/" '/^insmod / { sub(/\.ko\.xz .*/, ".ko.xz"); print substr($0, 8 + length(root)) }' ||
        fail "modules.txt lists $1, which Linux $release does not have"
}

select_modules() {
    local all=$work/all/lib/modules/$release name section files aliases
    mkdir -p "$work/all/lib" "$work/out/modules/$release"
    cp -rs "$debian/usr/lib/modules" "$work/all/lib"
    depmod -b "$work/all" "$release"
    while read -r name; do
        if [[ $name == \[*\] ]]; then section=${name:1:-1} && continue; fi
        files=$(files_of "${name#+}")
        echo "$files" >>"$work/files"
        [ "$section" != on-demand ] || continue
        aliases=$(awk -v name="$name" '$3 == name && $2 ~ /:/ { printf "%s ", $2 }' "$all/modules.alias")
        [[ $name != +* ]] || aliases='*'
        [ -n "$aliases" ] || [ -z "$files" ] || fail "no device loads $name; write +$name in modules.txt"
        printf '%s\t%s\t%s\n' "${name#+}" "${files//$'\n'/ }" "$aliases" >>"$work/out/$section.index"
    done < <(grep -v '^#' buildroot/modules.txt | xargs -n 1)
    (cd "$debian/usr/lib" && sort -u "$work/files" | xargs cp --parents -t "$work/out")
    cp "$all"/modules.{order,builtin,builtin.modinfo} "$work/out/modules/$release"
    ln -s out "$work/lib"
    depmod -b "$work" "$release"
}

# Source: the kernel's "The Linux Microcode Loader".
pack_microcode() {
    mkdir -p "$work/amd/kernel/x86/microcode"
    cat "$debian"/usr/lib/firmware/amd-ucode/*.bin >"$work/amd/kernel/x86/microcode/AuthenticAMD.bin"
    write_cpio "$work/amd" >"$work/out/AuthenticAMD.cpio"
    [ "$with_intel" = 0 ] || run_unpacked "$debian" usr/sbin/iucode_tool --quiet \
        --write-earlyfw="$work/out/GenuineIntel.cpio" "$debian/usr/lib/firmware/intel-ucode"
}

exec 9>"$cache_root/kernel.lock"
flock 9
if [ ! -d "$out" ]; then
    work=$(mktemp -d "$cache_root/kernel-build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    image=$(compgen -G "$debian/boot/vmlinuz-*") || fail "the package list has no kernel; unset PROA_PACKAGES"
    release=${image##*/vmlinuz-}
    select_modules
    pack_microcode
    cp "$image" "$work/out/vmlinuz"
    cp "$debian/boot/config-$release" "$work/out/modules/$release/config"
    grep -v '^#' buildroot/kernel-parameters.txt | xargs >"$work/out/parameters"
    for file in "$work"/out/{vmlinuz,*.cpio}; do sha256sum <"$file" >"$file.sha256"; done
    mv "$work/out" "$out"
fi
echo "$out"
