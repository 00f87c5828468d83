#!/usr/bin/env bash
# Builds the demo's container images from Debian's packages, once, and prints their directory:
#
#   manifests/NAME   the OCI manifest of NAME:latest, for busybox and valkey
#   blobs/SHA256     manifests, configurations and layers
#   licenses/        the packages' versions and copyright notices
set -euo pipefail
umask 022
cd "$(dirname "$0")/.."
. buildroot/cache.sh

out=$cache_root/demo-images-$(content_key <buildroot/demo-images.sh)
mkdir -p "$cache_root"
exec 9>"$cache_root/demo-images.lock"
flock 9
if [ -d "$out" ]; then echo "$out" && exit; fi

echo "building the demo's container images in $out" >&2
. buildroot/apt.sh
work=$(mktemp -d "$cache_root/demo-images-build.XXXXXX")
trap 'rm -rf "$work"' EXIT
tree=$work/debian
mkdir -p "$work"/out/{blobs,manifests,licenses}

download() {
    apt_home "$work/apt" <<<"$(image_suites)" &&
        apt-get -qq "${apt_options[@]}" --download-only --no-install-recommends install busybox-static valkey-tools
} >"$work/log" 2>&1
# apt does not retry a download that a mirror or proxy has rejected.
download || download || {
    tail -n 15 "$work/log" >&2
    echo "demo-images: cannot download packages from $debian" >&2
    exit 1
}
for deb in "$work"/apt/archives/*.deb; do dpkg-deb --vextract "$deb" "$tree" >"$deb.files"; done

# copy FILE TARGET: installs a file of the packages, and records the license of its package.
copy() {
    local list package
    install -D "$1" "$2"
    list=$(grep -lxF "./$(realpath --relative-to="$tree" "$1")" "$work"/apt/archives/*.files)
    package=$(dpkg-deb --field "${list%.files}" Package)
    { dpkg-deb --field "${list%.files}" Package Version Source && echo && cat "$tree/usr/share/doc/$package/copyright"; } \
        >"$work/out/licenses/$package"
}

sha256() { sha256sum "$1" | cut -d' ' -f1; }

# blob TYPE FILE: stores the file and prints its descriptor.
blob() {
    cp "$2" "$work/out/blobs/$(sha256 "$2")"
    printf '{"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%s}' "$1" "$(sha256 "$2")" "$(stat -c %s "$2")"
}

# image NAME COMMAND: adds the directory NAME as a layer on top of the previous image.
layers= layer_ids= history=
image() {
    tar -C "$work/$1" --sort=name --owner=0 --group=0 --numeric-owner --mtime=@1735689600 -cf "$work/$1.tar" .
    gzip -nk "$work/$1.tar"
    layers+=,$(blob layer.v1.tar+gzip "$work/$1.tar.gz")
    layer_ids+=,\"sha256:$(sha256 "$work/$1.tar")\"
    # Without a history, podman caches no step of a build on this image.
    history+=',{"created":"2025-01-01T00:00:00Z","created_by":"'$1'"}'
    printf '{"architecture":"amd64","os":"linux","config":{"Env":["PATH=/bin"],"Cmd":["%s"]},"rootfs":{"type":"layers","diff_ids":[%s]},"history":[%s]}' \
        "$2" "${layer_ids#,}" "${history#,}" >"$work/config"
    printf '{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":%s,"layers":[%s]}' \
        "$(blob config.v1+json "$work/config")" "${layers#,}" >"$work/out/manifests/$1"
    blob manifest.v1+json "$work/out/manifests/$1" >/dev/null
}

copy "$tree/usr/bin/busybox" "$work/busybox/bin/busybox"
for applet in $("$tree/usr/bin/busybox" --list | grep -vx busybox); do ln -s busybox "$work/busybox/bin/$applet"; done
install -d "$work/busybox/etc"
install -dm 1777 "$work/busybox/tmp"
echo root:x:0:0::/:/bin/sh >"$work/busybox/etc/passwd"
image busybox sh

libraries=usr/lib/x86_64-linux-gnu
# The server and the checker are one program, which acts according to its name.
copy "$tree/usr/bin/valkey-check-rdb" "$work/valkey/bin/valkey-server"
copy "$tree/usr/bin/valkey-cli" "$work/valkey/bin/valkey-cli"
copy "$tree/$libraries/ld-linux-x86-64.so.2" "$work/valkey/lib64/ld-linux-x86-64.so.2"
for program in "$work"/valkey/bin/*; do
    "$tree/$libraries/ld-linux-x86-64.so.2" --library-path "$tree/$libraries" --list "$program"
done | awk '$1 ~ /^lib/ { print $1 }' | sort -u | while read -r library; do
    copy "$tree/$libraries/$library" "$work/valkey/$libraries/$library"
done
image valkey valkey-server

mv "$work/out" "$out"
echo "$out"
