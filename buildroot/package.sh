#!/usr/bin/env bash
# Packs the image in build/ with the programs that use it, for computers without a checkout:
# package.sh FOLDER, which has proa, proa-qemu and proa-release.
#
#   build/proa.deb       for Debian 12 and newer and for Ubuntu
#   build/proa.tar.zst   the same tree; it runs from any folder
#
# The tree, which the Debian package has at /usr/lib/proa:
#
#   bin/                  the binary, a link for each command, `proa cluster`, proa-release
#   share/proa/           the image as it is downloaded, kernel and initrd, the first unit
#   share/man/ and others manual pages and completions
#   lib/systemd/system/   units for an ordinary computer
set -euo pipefail
umask 022
[ $# -eq 1 ] || { echo "usage: package.sh FOLDER" >&2; exit 2; }
programs=$(realpath "$1")
cd "$(dirname "$0")/.."
. build/release-info

# The same input gives the same package.
export SOURCE_DATE_EPOCH=1735689600
work=$(mktemp -d build/package.XXXXXX)
trap 'rm -rf "$work"' EXIT
tree=$work/proa

install -Dt "$tree/bin" "$programs"/{proa,proa-qemu,proa-release}
"$tree/bin/proa" --install-links >/dev/null
"$tree/bin/proa" --install-help "$work/help"
mkdir "$tree/share"
mv "$work"/help/usr/share/* "$tree/share"
install -Dm 644 -t "$tree/share/proa" build/{vmlinuz,initrd,proa.img.zst,packages.list} buildroot/demo/page.service
install -Dm 644 -t "$tree/lib/systemd/system" buildroot/package/*.service
install -Dm 644 -t "$tree/share/doc/proa" LICENSE

tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c proa |
    zstd -q -f -T0 -12 --long=27 -o build/proa.tar.zst.part
mv build/proa.tar.zst.part build/proa.tar.zst

# Debian has an etcd, an etcdctl, an etcdutl and a docker, too, whose pages and completions keep their places.
# postinst gives the names of the first three to ours where Debian's are not installed.
package=$work/deb
mkdir -p "$package"/{DEBIAN,usr/bin,usr/lib/systemd,usr/share/doc/proa}
mv "$tree/lib/systemd/system" "$package/usr/lib/systemd/system"
mv "$tree/share/doc/proa/LICENSE" "$package/usr/share/doc/proa/copyright"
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
install -m 755 -t "$package/DEBIAN" buildroot/package/{postinst,prerm}
install -m 644 -t "$package/DEBIAN" buildroot/package/triggers
# To dpkg, ~ comes before the end, as the - of a pre-release does in versions.
sed -e "s/@VERSION@/${VERSION/-/\~}/" -e "s/@SIZE@/$(du -sk --apparent-size "$package" | cut -f 1)/" \
    buildroot/package/control >"$package/DEBIAN/control"
# Most of it is packed already.
dpkg-deb --root-owner-group -Zzstd -z12 --build "$package" "$work/proa.deb" >/dev/null
mv "$work/proa.deb" build/proa.deb

for file in build/proa.deb build/proa.tar.zst; do
    echo "package: $PWD/$file, $(($(stat -c %s "$file") >> 20)) MiB"
done
