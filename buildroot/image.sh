#!/usr/bin/env bash
# Makes the disk image: image.sh BINARY [DIR], DIR being build/ unless named.
#
#   vmlinuz, initrd   the kernel, and the binary as /init with the boot drivers
#   slot              the root file system as a slot partition holds it
#   proa.img          the disk: boot partition with kernel and initrd, two slots, state;
#                     UEFI and BIOS start it
#   proa.img.zst      the same, to download (zstd -d --long=28)
#   release-info      what the slot holds: its version and root hash
#   packages.list     the Debian packages in it, with their versions
#   sbom.spdx.json    every file and component of the image, with licenses and sources
#   linked/           the components of the binary, with their licenses
#   root/             the tree that the slot was packed from, for variant.sh
#
# PROA_VERSION is the version that the system says it has, the workspace's unless
# set. PROA_KEYS is the folder of the keys whose updates it takes, build/keys unless
# set; they are made when there are none. PROA_INTEL_MICROCODE=1 adds Intel's CPU
# microcode. PROA_PACKAGES is the packages.list of an earlier image whose packages
# are wanted again; else they are those of today. PROA_DOWNLOAD_LEVEL is zstd's level
# for proa.img.zst (default 12). PROA_FEED is the URL of the feed that new clusters follow; the default is
# that of publisher.txt if the keys are its publisher's. PROA_LINKED is the directory `linked` of an
# earlier image with the same binary, for a build without Cargo.
#
# Everything is made from plain files: no loop device, no mount, no root.
set -euo pipefail
umask 022
[ $# -ge 1 ] || { echo "usage: image.sh BINARY [DIR]" >&2; exit 2; }
[ -x "$1" ] || { echo "image: no binary at $1; run \`make build\`" >&2; exit 1; }
binary=$(realpath "$1")
out=${2:+$(realpath -m "$2")}
cd "$(dirname "$0")/.."
out=${out:-$PWD/build}
mkdir -p "$out"

# The same input gives the same image, so no time of day may get into it.
export SOURCE_DATE_EPOCH=1735689600 E2FSPROGS_FAKE_TIME=1735689600 TZ=UTC

work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf "$work"' EXIT

version=${PROA_VERSION:-$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml)}
download_level=${PROA_DOWNLOAD_LEVEL:-12}

# Sizes in MiB.
esp_start=1 esp_size=256
slot_size=512 slot_a_start=257 slot_b_start=769
state_start=1281 state_size=512
disk_size=1794

# The boot loaders add those of kernel-parameters.txt.
# `memmap`, `ramoops`: a piece of memory that a restart leaves alone, for what the
# console said before it. Its place is fixed, for one that the kernel chooses
# (reserve_mem) is where it keeps things while it starts, and would not survive that.
cmdline='console=tty0 console=ttyS0,115200n8 net.ifnames=0 memmap=1M$0x8000000'
cmdline+=' ramoops.mem_address=0x8000000 ramoops.mem_size=0x100000 ramoops.console_size=0x10000'

# Not compressed: the binary is in the slot as well, and what is there twice costs
# the download nothing as long as both are the same bytes.
make_initrd() {
    local root=$work/initrd
    mkdir -p "$root"/{dev,kernel,proc,sys,run,sysroot}
    install -m 755 "$binary" "$root/init"
    install -m 644 "$keys/keys.json" "$root"
    cp "$kernel"/{early.index,boot.index,parameters,*.sha256} "$root/kernel"
    cut -f 2 "$root"/kernel/*.index | tr ' ' '\n' | sort -u | (cd "$kernel" && xargs cp --parents -t "$root/kernel")
    { cat "$kernel"/*.cpio && write_cpio "$root"; } >"$out/initrd"
}

# A unified kernel image: the stub of systemd-boot with the kernel, the initrd and
# the command line as sections behind its own, each on a page of its own.
make_boot_program() {
    local stub=$1 address name size
    local -a options=()
    printf '%s' "$cmdline" >"$work/cmdline"
    address=$(objdump -h "$stub" | awk 'NF == 7 { print $3, $4 }' | while read -r size start; do
        echo $((16#$size + 16#$start))
    done | sort -n | tail -n 1)
    # With an .osrel section, the stub would copy the initrd to append that file, which 256 MiB have no room for.
    for name in cmdline:"$work/cmdline" initrd:"$out/initrd" linux:"$out/vmlinuz"; do
        address=$(((address + 4095) / 4096 * 4096))
        options+=(--add-section ".${name%%:*}=${name#*:}"
            --change-section-vma ".${name%%:*}=$(printf 0x%x "$address")")
        size=$(stat -c %s "${name#*:}")
        address=$((address + size))
    done
    # Without --preserve-dates, the PE header gets the current time.
    objcopy --preserve-dates "${options[@]}" "$stub" "$work/BOOTX64.EFI"
}

put_on_esp() { # FILE PATH
    cp "$1" "$work/file"
    touch -d "@$SOURCE_DATE_EPOCH" "$work/file"
    mcopy -m -i "$work/esp" "$work/file" "::$2"
}

make_esp() {
    truncate -s "${esp_size}M" "$work/esp"
    # mkfs.vfat ignores SOURCE_DATE_EPOCH for the label's timestamp.
    mkfs.vfat --invariant -n ESP -i 50524f41 "$work/esp" >/dev/null
    mmd -i "$work/esp" ::/EFI ::/EFI/BOOT ::/syslinux
    put_on_esp buildroot/cmdline.txt /cmdline.txt
    # A temporary file moves both copies of the kernel and the initrd close to the slot. The first one must be in
    # reach of zstd's window, because zstd indexes only a few positions of data that it has already matched.
    truncate -s "$((esp_size - 8 - 2 * ($(stat -c %s "$work/BOOTX64.EFI") >> 20)))M" "$work/gap"
    put_on_esp "$work/gap" /gap
    put_on_esp "$work/BOOTX64.EFI" /EFI/BOOT/BOOTX64.EFI
}

# A BIOS starts the program of the first sector, that starts SYSLINUX on the boot partition, and
# that the same kernel with the same words. It reads no unified kernel image, so kernel and initrd
# are there once more; to the download that is nothing.
add_bios_loader() {
    local debian=$1
    printf 'NOESCAPE 1\nALLOWOPTIONS 0\nDEFAULT proa\nLABEL proa\nLINUX /syslinux/vmlinuz\nINITRD /syslinux/initrd\nAPPEND %s\n' "$cmdline" >"$work/syslinux.cfg"
    put_on_esp "$out/vmlinuz" /syslinux/vmlinuz
    put_on_esp "$out/initrd" /syslinux/initrd
    put_on_esp "$work/syslinux.cfg" /syslinux/syslinux.cfg
    mdel -i "$work/esp" ::/gap
    run_unpacked "$debian" usr/bin/syslinux --install --directory syslinux "$work/esp"
    dd if="$debian/usr/lib/syslinux/mbr/gptmbr.bin" of="$work/disk" conv=notrunc status=none
}

make_slot() {
    root_hash=$(buildroot/slot.sh "$out/root" "$version" "$out/slot")
    cat >"$out/release-info" <<END
VERSION=$version
ROOT_HASH=$root_hash
SLOT_BYTES=$(stat -c %s "$out/slot")
END
}

# /init lets it grow to what the disk has; its blocks are what they will be then.
make_state() {
    truncate -s "${state_size}M" "$work/state"
    mkfs.ext4 -q -b 4096 -L STATE -U 70726f61-0000-4000-8000-000000000009 \
        -E hash_seed=70726f61-0000-4000-8000-000000000000,root_owner=0:0 "$work/state"
}

# `partition --bootable` says that the first slot holds a system.
partition() {
    "$release_tool" disk "$@" --boot $esp_start+$esp_size --slot-a $slot_a_start+$slot_size \
        --slot-b $slot_b_start+$slot_size --state $state_start+$state_size "$work/disk"
}

sbom() { "$release_tool" sbom --root "$out/root" --debian "$debian" --linked "$out/linked" --version "$version" "$@"; }

place() { dd if="$1" of="$work/disk" bs=1M seek="$2" conv=notrunc,sparse status=none; }

. buildroot/archives.sh
. buildroot/cache.sh
. buildroot/release-tool.sh
keys=$(keys_folder)
PROA_FEED=${PROA_FEED:-$(buildroot/publisher.sh feed "$keys")}
export PROA_FEED
[ -z "$PROA_FEED" ] || buildroot/publisher.sh check "$PROA_FEED"
PROA_PACKAGES=$(buildroot/packages.sh)
export PROA_PACKAGES
debian=$(buildroot/debian.sh)
kernel=$(buildroot/kernel.sh "$debian")
cmdline+=" $(<"$kernel/parameters")"
# Compressing takes the most of a minute, so nothing is made again from the same things.
key=$({
    basename "$kernel"
    cat "$binary" "$keys/keys.json" "$keys/update-payload-key.pub.pem" "$release_tool"
    echo "$version $download_level ${PROA_FEED:-}"
    cat "$PROA_PACKAGES"
    find LICENSE buildroot/{image,rootfs,slot}.sh buildroot/{cmdline,files}.txt buildroot/{overlay,units} \
        -type f -print0 | LC_ALL=C sort -z | xargs -0 sha256sum
} | content_key)
complete=yes
for file in vmlinuz initrd slot proa.img proa.img.zst packages.list sbom.spdx.json release-info linked/components.json root/usr/bin/proa; do
    [ -f "$out/$file" ] || complete=no
done
if [ $complete = yes ] && [ "$(cat "$out/image.key" 2>/dev/null)" = "$key" ]; then
    echo "image: $out/proa.img is up to date"
    exit
fi
rm -f "$out/image.key"
cp "$kernel/vmlinuz" "$out/vmlinuz"
buildroot/rootfs.sh "$binary" "$kernel" "$keys" "$out/root"
cp "$PROA_PACKAGES" "$work/packages.list"
mv "$work/packages.list" "$out/packages.list"
make_state
truncate -s "${disk_size}M" "$work/disk"
partition
place "$work/state" $state_start
# What proa-install cannot copy from the system that runs. It is nearly all holes.
cp --sparse=always "$work/disk" "$out/root/usr/lib/proa/disk"
partition --bootable
make_initrd
rm -rf "$out/linked"
if [ -n "${PROA_LINKED:-}" ]; then cp -r "$PROA_LINKED" "$out/linked"; else "$release_tool" linked "$out/linked"; fi
sbom --install-licenses
make_slot
created=$(git --git-dir=.git log -1 --format=%ct 2>/dev/null || cat "$out/root/usr/share/proa/packages-date")
sbom --created "$created" --output "$out/sbom.spdx.json"
make_boot_program "$debian/usr/lib/systemd/boot/efi/linuxx64.efi.stub"
make_esp
add_bios_loader "$debian"
place "$work/esp" $esp_start
place "$out/slot" $slot_a_start
mv "$work/disk" "$out/proa.img"
# A window of 256 MiB reaches from the slot back to the kernel and the binary in the
# boot partition, so these are in the download once. `zstd -d --long=28` unpacks it.
# With worker threads, zstd misses megabytes of these matches, depending on their offsets.
zstd -q -f --single-thread "-$download_level" --long=28 "$out/proa.img" -o "$out/proa.img.zst"
echo "$key" >"$out/image.key"

echo "image: kernel $(stat -c %s "$out/vmlinuz"), initrd $(stat -c %s "$out/initrd")," \
    "root $(stat -c %s "$out/slot") bytes, download $(stat -c %s "$out/proa.img.zst") bytes"
echo "image: $out/proa.img, version $version, root hash $root_hash"
