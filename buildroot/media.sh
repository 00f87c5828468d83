#!/usr/bin/env bash
# Builds the installation media from an image: media.sh [IMAGE_DIR [OUTPUT_DIR]]
#
#   proa.qcow2   a disk for virtual machines
#   proa.iso     the unattended installer, for CD drives and USB sticks, with BIOS or UEFI
#   pxe/         the same for a boot server: vmlinuz, initrd, install.cpio and boot.ipxe
set -euo pipefail
umask 022
image=${1:+$(realpath "$1")} out=${2:+$(realpath -m "$2")}
cd "$(dirname "$0")/.."
image=${image:-$PWD/build}
out=${out:-$image/media}
[ -f "$image/proa.img.zst" ] || { echo "media: no image in $image; run \`make image\`" >&2; exit 1; }
. buildroot/cache.sh
. buildroot/release-tool.sh
export SOURCE_DATE_EPOCH=1735689600 TZ=UTC
debian=$(PROA_PACKAGES=$image/packages.list buildroot/debian.sh)
keys=$(keys_folder)
key=$(cat "$image/proa.img.zst" "$keys/release.pk8" buildroot/media.sh | content_key)
if [ "$(cat "$out/.key" 2>/dev/null)" = "$key" ] && (cd "$out" && sha256sum --status --check SHA256SUMS 2>/dev/null); then
    # `make one` compares the time of this file with that of the sources.
    touch "$out/.key"
    echo "media: $out is up to date"
    exit
fi
mkdir -p "$out/pxe"
work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
tree=$work/install
boot_partition=$image/proa.img@@1M

fix_times() { find "$work" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +; }

mkdir "$tree"
cp "$image/proa.img.zst" "$tree"
"$release_tool" sign-image --key "$keys/release.pk8" --trusted "$image/root/usr/share/proa/keys.json" \
    --disk-bytes "$(stat -c %s "$image/proa.img")" -o "$tree/proa.img.sig" "$tree/proa.img.zst"

fix_times
(cd "$work" && find install | LC_ALL=C sort | cpio --quiet -o -H newc -R 0:0 --reproducible) >"$out/pxe/install.cpio"
cp "$image"/{vmlinuz,initrd} "$out/pxe"
cat >"$out/pxe/boot.ipxe" <<END
#!ipxe
kernel vmlinuz initrd=initrd initrd=install.cpio $(mtype -i "$boot_partition" ::/syslinux/syslinux.cfg | sed -n 's/^APPEND //p') \${proa-parameters}
initrd initrd
initrd install.cpio
boot
END

mkdir "$tree/syslinux"
mcopy -i "$boot_partition" ::/syslinux/{syslinux.cfg,vmlinuz,initrd} "$tree/syslinux"
cp "$debian"/usr/lib/{ISOLINUX/isolinux.bin,syslinux/modules/bios/ldlinux.c32} "$tree/syslinux"
mcopy -s -i "$boot_partition" ::/EFI "$work"
fix_times
truncate -s "$((($(stat -c %s "$work/EFI/BOOT/BOOTX64.EFI") >> 20) + 2))M" "$tree/efi.img"
mkfs.vfat -i 50524f41 "$tree/efi.img" >/dev/null
mcopy -sm -i "$tree/efi.img" "$work/EFI" ::/
fix_times
xorriso -report_about SORRY -as mkisofs -r -V PROA_INSTALL -o "$work/proa.iso" \
    -isohybrid-mbr "$debian/usr/lib/ISOLINUX/isohdpfx.bin" \
    -b syslinux/isolinux.bin -c syslinux/boot.cat -no-emul-boot -boot-load-size 4 -boot-info-table \
    -eltorito-alt-boot -e efi.img -no-emul-boot -isohybrid-gpt-basdat "$tree"

qemu-img convert -c -f raw -O qcow2 "$image/proa.img" "$work/proa.qcow2"
qemu-img resize -q "$work/proa.qcow2" 8G

mv "$work"/proa.{iso,qcow2} "$out"
cd "$out"
sha256sum proa.{iso,qcow2} pxe/{vmlinuz,initrd,install.cpio,boot.ipxe} >SHA256SUMS
echo "$key" >.key
echo "media: $out/proa.iso, proa.qcow2 and pxe/"
