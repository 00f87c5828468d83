#!/usr/bin/env bash
# Local Debian archives for the tests of rebuilds:
#
#   archive.sh mirror LIST            downloads a package list once, and prints the archive's directory
#   archive.sh index DIR SUITE        makes a suite of the package stanzas on standard input
#   archive.sh fix MIRROR DIR N [broken]   publishes revision N of OpenSSL's libraries as a security update
set -euo pipefail
shopt -s inherit_errexit
umask 022
cd "$(dirname "$0")/../.."
. buildroot/cache.sh

index() (
    mkdir -p "$1/dists/$2/main/binary-amd64"
    cd "$1/dists/$2"
    local file=main/binary-amd64/Packages
    cat >$file
    printf 'Codename: %s\nDate: %s\nArchitectures: amd64\nComponents: main\nSHA256:\n %s %s %s\n' \
        "$2" "$(date -uR)" "$(sha256sum <$file | cut -c 1-64)" "$(stat -c %s $file)" $file >Release
)

# Prints the stanzas of the packages in an archive's pool.
stanzas() (
    cd "$1"
    for deb in pool/*.deb; do
        dpkg-deb --field "$deb"
        printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' "$deb" "$(stat -c %s "$deb")" "$(sha256sum <"$deb" | cut -c 1-64)"
    done
)

mirror() {
    local out deb
    out=$cache_root/mirror-$(cat "$1" tests/package/archive.sh | content_key)
    if [ ! -d "$out" ]; then
        . buildroot/apt.sh
        work=$(mktemp -d "$cache_root/mirror-build.XXXXXX")
        trap 'rm -rf "$work"' EXIT
        apt_home "$work/apt" <<<"$(image_suites)"
        mkdir -p "$work/out/pool"
        tr ' ' = <"$1" | (cd "$work/out/pool" && xargs apt-get -qq "${apt_options[@]}" download)
        # An epoch is part of the name, where a URI would decode it.
        for deb in "$work"/out/pool/*%*; do mv "$deb" "${deb//%3a/_}"; done
        stanzas "$work/out" | index "$work/out" trixie
        mv "$work/out" "$out"
    fi
    echo "$out"
}

fix() {
    local tree=$2/tree library=usr/lib/x86_64-linux-gnu/libcrypto.so.3
    rm -rf "$2"
    mkdir -p "$2/pool"
    dpkg-deb --raw-extract "$1"/pool/libssl3t64_*.deb "$tree"
    sed -i "s/^Version: .*/&+fix$3/" "$tree/DEBIAN/control"
    if [ "${4:-}" = broken ]; then truncate -s 0 "$tree/$library"; fi
    echo "fix$3" >>"$tree/$library"
    dpkg-deb --root-owner-group -Zgzip --build "$tree" "$2/pool/libssl3t64.deb" >/dev/null
    stanzas "$2" | index "$2" trixie-security
}

"$@"
