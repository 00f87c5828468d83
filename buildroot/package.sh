#!/usr/bin/env bash
# Packs the image in build/ with the programs that use it, for computers without a checkout:
# package.sh DIR, which has proa, proa-qemu and proa-release.
#
#   build/proa.deb       for Debian 12 and newer and for Ubuntu
#   build/proa.tar.zst   the same tree; it runs from any folder
#   build/SHA256SUMS     checksums of all files to publish
#
# DEBFULLNAME and DEBEMAIL name the maintainer of the Debian package.
#
# The tree, which the Debian package has at /usr/lib/proa:
#
#   bin/                  the binary, a link for each command, `proa cluster`, proa-release
#   share/proa/           the image as it is downloaded, kernel and initrd, the demo application,
#                         and the recipe with which `proa-release rebuild` builds the image again
#   share/man/ and others manual pages and completions
#   lib/systemd/system/   units for an ordinary computer
set -euo pipefail
umask 022
[ $# -eq 1 ] || { echo "usage: package.sh DIR" >&2; exit 2; }
programs=$(realpath "$1")
cd "$(dirname "$0")/.."
. build/release-info

# The same input gives the same package.
export SOURCE_DATE_EPOCH=1735689600
work=$(mktemp -d build/package.XXXXXX)
trap 'rm -rf "$work"' EXIT
tree=$work/proa
cmp --silent "$programs/proa" build/root/usr/bin/proa ||
    { echo "package: the image in build has another binary than $programs; run \`make image\`" >&2; exit 1; }

pack() { tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$@"; }

# The scripts, and the settings of this build as defaults for the next.
write_recipe() {
    local feed=build/root/usr/share/proa/feed intel=0
    mkdir "$work/recipe"
    cp -rH buildroot LICENSE SECURITY.md build/linked "$work/recipe"
    [ ! -e build/root/usr/lib/x86_64-linux-gnu/kernel/GenuineIntel.cpio ] || intel=1
    printf '[ -n "${%s:-}" ] || export %q\n' PROA_FEED "PROA_FEED=$([ ! -e $feed ] || cat $feed)" \
        PROA_INTEL_MICROCODE "PROA_INTEL_MICROCODE=$intel" DEBFULLNAME "DEBFULLNAME=${DEBFULLNAME:-}" \
        DEBEMAIL "DEBEMAIL=${DEBEMAIL:-}" >"$work/recipe/settings.sh"
    pack -C "$work/recipe" --mode=u+w,go=u-w . | zstd -q -12 -o "$1"
}

install -Dt "$tree/bin" "$programs"/{proa,proa-qemu,proa-release}
strip "$tree/bin/proa-release"
"$tree/bin/proa" --install-links >/dev/null
"$tree/bin/proa" --install-help "$work/help"
mkdir "$tree/share"
mv "$work"/help/usr/share/* "$tree/share"
install -Dm 644 -t "$tree/share/proa" build/{vmlinuz,initrd,proa.img.zst,packages.list}
cp -RL buildroot/demo build/demo-images "$tree/share/proa"
chmod -R go=u-w "$tree"/share/proa/demo*
install -Dm 644 -t "$tree/lib/systemd/system" buildroot/package/*.{service,timer}
write_recipe "$tree/share/proa/recipe.tar.zst"
install -Dm 644 -t "$tree/share/doc/proa" LICENSE SECURITY.md build/sbom.spdx.json
# The package contains the image, and with it every component of the image.
cp -r build/root/usr/share/licenses "$tree/share/proa/licenses"
gzip -9n "$tree"/share/man/man1/*

pack -C "$work" proa | zstd -q -f -T0 "-${PROA_DOWNLOAD_LEVEL:-12}" --long=27 -o build/proa.tar.zst.part
mv build/proa.tar.zst.part build/proa.tar.zst

# Debian has an etcd, an etcdctl, an etcdutl and a docker, too, whose pages and completions keep their places.
# postinst gives the names of the first three to ours where Debian's are not installed.
package=$work/deb
mkdir -p "$package"/{DEBIAN,usr/bin,usr/lib/systemd,usr/share/doc/proa}
mv "$tree/lib/systemd/system" "$package/usr/lib/systemd/system"
doc=$package/usr/share/doc/proa
mv "$tree"/share/doc/proa/{SECURITY.md,sbom.spdx.json} "$doc"
install -m 644 -t "$doc" buildroot/package/copyright
install -Dm 644 buildroot/package/lintian-overrides "$package/usr/share/lintian/overrides/proa"
# To dpkg, ~ comes before the end, as the - of a pre-release does in versions.
version=${VERSION/-/\~}
maintainer="${DEBFULLNAME:-The Proa project} <${DEBEMAIL:-maintainers@proa.invalid}>"
printf 'proa (%s) unstable; urgency=medium\n\n  * Built from %s.\n\n -- %s  %s\n' "$version" \
    "$("$programs/proa" --version)" "$maintainer" "$(date -uRd "@$SOURCE_DATE_EPOCH")" | gzip -9n >"$doc/changelog.gz"
rm -r "$tree/lib" "$tree/share/doc"
mv "$tree" "$package/usr/lib/proa"
for program in "$package"/usr/lib/proa/bin/*; do
    case ${program##*/} in
    etcd | etcdctl | etcdutl | proa-qemu) ;;
    *) ln -s "../lib/proa/bin/${program##*/}" "$package/usr/bin/" ;;
    esac
done
(
    cd "$package/usr/lib/proa"
    find share -type f -not -path 'share/proa/*' -not -name '*etcd*' -not -name '*docker*' \
        -exec cp --parents -t ../.. {} \; -delete
    find share -type d -empty -delete
)
install -m 755 -t "$package/DEBIAN" buildroot/package/{postinst,postrm,prerm}
install -m 644 -t "$package/DEBIAN" buildroot/package/triggers
control=$(<buildroot/package/control)
control=${control/@VERSION@/"$version"}
control=${control/@MAINTAINER@/"$maintainer"}
echo "${control/@SIZE@/$(du -sk --apparent-size "$package" | cut -f 1)}" >"$package/DEBIAN/control"
(cd "$package" && find usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
# Most of it is packed already.
dpkg-deb --root-owner-group -Zgzip "-z$((${PROA_DOWNLOAD_LEVEL:-12} < 6 ? 1 : 6))" --build "$package" "$work/proa.deb" >/dev/null
mv "$work/proa.deb" build/proa.deb
(cd build && sha256sum proa.deb proa.tar.zst proa.img.zst vmlinuz initrd sbom.spdx.json >SHA256SUMS)

for file in build/proa.deb build/proa.tar.zst; do
    echo "package: $PWD/$file, $(($(stat -c %s "$file") >> 20)) MiB"
done
