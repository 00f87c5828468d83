#!/usr/bin/env bash
# Prints the folder with the unpacked Debian packages of the image, downloading them once.
set -euo pipefail
umask 022
# mmdebstrap would clamp the dates of the files, which give a release its age.
unset SOURCE_DATE_EPOCH
cd "$(dirname "$0")/.."
. buildroot/cache.sh

list=$(buildroot/packages.sh)
packages=$(sed 's/ /=/' "$list" | paste -sd ,)
out=$cache_root/debian-$(cat "$list" buildroot/debian.sh | content_key)

# Whoever comes second waits for the first and finds the folder made.
mkdir -p "$cache_root"
exec 9>"$cache_root/debian.lock"
flock 9
if [ ! -d "$out" ]; then
    echo "downloading Debian packages into $out" >&2
    . buildroot/apt.sh
    work=$(mktemp -d "$cache_root/debian-build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    # The SBOM needs each package's control fields and files, which `extract` does not record.
    # shellcheck disable=SC2016 # mmdebstrap passes the root as $1
    record='set -e; for deb in "$1"/var/cache/apt/archives/*.deb; do
        to=$1/var/lib/proa-packages/$(dpkg-deb --field "$deb" Package)
        mkdir -p "$to"
        dpkg-deb --field "$deb" >"$to/control"
        dpkg-deb --fsys-tarfile "$deb" | tar --quoting-style=literal -t >"$to/files"
    done'
    # `extract` runs no maintainer script, so it needs no chroot. By default, mmdebstrap would require
    # subordinate user IDs of an ordinary user, which directory accounts and containers often lack.
    mode=chrootless
    if [ "$(id -u)" -eq 0 ]; then mode=root; fi
    download() (
        # mmdebstrap passes its next free file descriptor to dash, which accepts only one digit.
        for fd in {3..9}; do exec {fd}>&-; done
        image_suites | mmdebstrap --verbose --mode="$mode" --variant=extract --architectures=amd64 \
            --extract-hook="$record" --aptopt='Acquire::Retries "3"' --include="$packages" \
            trixie "$work/packages.tar" - >"$work/log" 2>&1
    )
    # apt does not retry a download that a mirror or proxy has rejected.
    download || download || {
        # The archive removes superseded versions, which a cached list may still name.
        previous=$(<"$list")
        if [ "${PROA_PACKAGES:-last}" = last ] && current=$(PROA_PACKAGES=current buildroot/packages.sh) &&
            [ "$(<"$current")" != "$previous" ]; then
            echo "debian: the cached package list is outdated; using the current one" >&2
            rm -rf "$work"
            PROA_PACKAGES=$current exec buildroot/debian.sh 9>&-
        fi
        tail -n 20 "$work/log" | cut -c 1-200 >&2
        echo "debian: mmdebstrap could not fetch the packages of $list" >&2
        exit 1
    }
    mkdir "$work/tree"
    tar -xf "$work/packages.tar" -C "$work/tree" --no-same-owner --exclude='./dev/*'
    chmod -R u+rwX "$work/tree"
    mv "$work/tree" "$out"
fi
echo "$out"
