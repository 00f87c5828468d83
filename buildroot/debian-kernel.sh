#!/usr/bin/env bash
# Prints the folder with Debian's own kernel for virtual machines, downloading it once: bzImage,
# and in modules/ what /init loads, in that order.
#
# A first cluster in QEMU starts with it, for our own takes minutes to build.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

key=$(cat buildroot/{debian-kernel.sh,modules.txt} | content_key)
out=$cache_root/debian-kernel-$key

fail() { echo "debian-kernel: $*" >&2; exit 1; }

# Whoever comes second waits for the first and finds it there.
mkdir -p "$cache_root"
exec 9>"$cache_root/debian-kernel.lock"
flock 9
if [ ! -d "$out" ]; then
    echo "downloading Debian's kernel into $out" >&2
    . buildroot/apt.sh
    work=$(mktemp -d "$cache_root/debian-kernel-build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    {
        apt_home "$work/apt" <<<"$(image_suites)"
        # The package without a number in its name depends on the newest one.
        package=$(apt-cache "${apt_options[@]}" depends linux-image-cloud-amd64 |
            sed -n 's/^ *Depends: \(linux-image-[0-9].*\)/\1/p')
        (cd "$work" && apt-get "${apt_options[@]}" download "$package")
        dpkg-deb -x "$work/$package"_*.deb "$work/tree"
    } >"$work/log" 2>&1 || { tail -n 15 "$work/log" >&2; fail "no kernel from $debian"; }
    version=${package#linux-image-}
    # In /lib before Debian 13.
    modules=$work/tree/usr/lib/modules
    [ -d "$modules" ] || modules=$work/tree/lib/modules
    mkdir -p "$work/root/lib" "$work/out/modules"
    mv "$modules" "$work/root/lib/modules"
    /sbin/depmod -b "$work/root" "$version"
    mapfile -t names < <(grep -v -e '^#' -e '^$' buildroot/modules.txt)
    number=100
    for name in "${names[@]}"; do
        /sbin/modprobe -d "$work/root" -S "$version" --show-depends "$name" >"$work/wanted" ||
            fail "$version has no module $name"
        # insmod FILE, each after what it needs; one that is built in has another word.
        while read -r word file _; do
            [ "$word" = insmod ] && ! grep -qxF "$file" "$work/loaded" 2>/dev/null || continue
            echo "$file" >>"$work/loaded"
            number=$((number + 1))
            xz -dc "$file" >"$work/out/modules/$number-$(basename "$file" .ko.xz).ko"
        done <"$work/wanted"
    done
    cp "$work/tree/boot/vmlinuz-$version" "$work/out/bzImage"
    dpkg-deb --field "$work/$package"_*.deb >"$work/out/control"
    cp "$work/tree/usr/share/doc/$package/copyright" "$work/out/copyright"
    mv "$work/out" "$out"
fi
echo "$out"
