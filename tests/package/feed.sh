#!/usr/bin/env bash
# Tests what uses a feed's package, without a network: rebuilds that build nothing, `proa cluster` without an image,
# and the hosted workflow's check of the package. machine::feed::story has the rebuilds that publish.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/package/check.sh
. tests/package/manual.sh
typed_rebuild=$(block 'proa-release rebuild' docs/publishing.md | sed 's,~/proa/,,g')
root=$PWD programs=${PROA_BIN%/*} image=$(realpath "$PROA_IMAGE_DIR")
debian=$(PROA_PACKAGES=$image/packages.list buildroot/debian.sh)
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null || true; rm -rf "$work"' EXIT
tests/package/checkout.sh "$work"
cd "$work"
export XDG_CACHE_HOME=$work/cache PROA_KEYS=$work/keys PROA_APT_SOURCES=$work/sources.list PATH=$programs:$PATH
unset PROA_CACHE PROA_PACKAGES

publish_first_release() {
    proa-release keygen keys >/dev/null
    ln -s -t build "$image"/{release-info,root,linked,slot,vmlinuz,initrd,proa.img.zst,packages.list,sbom.spdx.json}
    PROA_PAYLOAD_LEVEL=1 buildroot/release.sh >/dev/null
    PROA_DOWNLOAD_LEVEL=1 buildroot/package.sh "$programs" >/dev/null
    cp -t build/releases/*/ "$programs/proa" build/{proa.deb,proa.tar.zst,packages.list}
    proa-release feed --keys keys --add build/releases/* public >/dev/null
}

# archive SUITE [SED-SCRIPT]: a suite with the image's packages, changed by the script.
archive() {
    sed -s -e "${2:-}" -e '$a Filename: none.deb\nSize: 1\n' "$debian"/var/lib/proa-packages/*/control |
        "$root/tests/package/archive.sh" index "$work/debian" "$1"
}

# Prints a sed script that appends to a package's version.
append() { echo "/^Package: $1\$/,/^Version:/ s/^Version: .*/&$2/"; }

rebuild() { bash -ec "$typed_rebuild"; }

# unchanged NAME PATTERN: a rebuild fails with this error, and does not renew the feed.
unchanged() {
    cp public/feed.json before.json
    check "$1" 1 "$2" rebuild
    cmp public/feed.json before.json
}

test_rebuilds() {
    check 'a missing feed' 1 '*there is no feed; create it with *' proa-release rebuild --keys keys none
    printf 'deb [trusted=yes] copy:%s main\n' "$work/debian trixie" "$work/debian trixie-security" >sources.list
    archive trixie
    unchanged 'an unreachable security archive' '*cannot get the current package list*packages.sh failed*'
    archive trixie-security "$(append debconf +fix1)"
    cp public/feed.json before.json
    check 'a package without files in the image only renews the feed' 0 '*the packages in the image are current*feed of *' rebuild
    ! cmp --silent public/feed.json before.json || fail 'the feed was not renewed'
    [ ! -e cache/proa/rebuild ] || fail 'the working directory was kept'
    archive trixie "$(append restic '~old')"
    archive trixie-security "$(append restic '~old')"
    mv public/*.payload .
    check 'a lost payload is not signed again' 1 '*.payload: is missing or does not match the feed; *' \
        proa-release feed --keys keys public
    mv ./*.payload public
    unchanged 'a stale mirror' '*the mirror is outdated: it has restic *~old instead of *'
    archive trixie-security "$(append restic +fix1)"
    unchanged 'a package that cannot be downloaded' '*security  restic *+fix1*== building *rebuild.sh failed*'
    check 'a second rebuild at once' 1 '*another rebuild is running' flock cache/proa/rebuild.lock \
        proa-release rebuild --keys keys public
}

test_downloads() {
    local fingerprint
    fingerprint=$(proa-release inspect keys/keys.json | sed -n 's/ *fingerprint //p')
    install -D public/latest-x86_64-proa client/proa
    exec 3< <(exec python3 -u -m http.server --bind 127.0.0.1 --directory public 0 2>/dev/null)
    server=$!
    read -r _ _ _ _ _ port _ <&3
    cluster() { PROA_FEED=http://127.0.0.1:$port client/proa cluster --machines 12; }
    grep -qx 'feed=.\+' buildroot/publisher.txt ||
        check 'without a feed, it says how to get an image' 1 '*knows no feed; set PROA_FEED*' client/proa cluster
    check 'help downloads nothing' 0 'Usage: proa cluster *PROA_FEED*' client/proa cluster --help
    check 'unknown keys' 1 "*unknown keys, whose fingerprint is $fingerprint; *" cluster
    PROA_FEED_FINGERPRINT=0$fingerprint check 'another fingerprint' 1 '*unknown keys*' cluster
    export PROA_FEED_FINGERPRINT=$fingerprint
    cp public/*-proa.tar.zst archive
    truncate -s -1 public/*-proa.tar.zst
    check 'a damaged archive' 1 '*proa.tar.zst does not match the feed*' cluster
    unchanged 'it is not rebuilt either' '*proa.tar.zst: does not match the feed*'
    cp archive public/*-proa.tar.zst
    check "the download's own program runs" 1 'downloading Proa *proa: --machines 12: expected 1 to 9' cluster
    check 'it is downloaded once' 1 'proa: --machines 12: expected 1 to 9' cluster
    kill $server
    wait $server || true
    check 'it runs without the feed' 1 '*using the last download*expected 1 to 9' cluster
    PROA_FEED_FINGERPRINT=0$fingerprint check "but not as another publisher's" 1 'proa: cannot reach *refused*)' cluster
}

test_keys() {
    local package=(buildroot/github-feed.sh package public keys)
    check "the workflow finds the feed's package" 0 "$work/public/*-x86_64-proa.deb" "${package[@]}"
    buildroot/publisher.sh set keys https://feed.test/ >/dev/null
    proa-release renew keys >/dev/null
    check 'it refuses other keys' 1 '*is not signed with the release key in keys' "${package[@]}"
    unchanged 'a feed that a replaced key has signed' '*signed with an earlier key; *'
    check "the publisher's image has the feed after a rotation" 0 https://feed.test/ buildroot/publisher.sh feed keys
    check "another builder's has none" 0 '' buildroot/publisher.sh feed "$image/keys"
    proa-release feed --keys keys public >/dev/null
    echo >>"$("${package[@]}")"
    check 'it refuses a changed package' 1 '*proa.deb does not match the feed' "${package[@]}"
}

publish_first_release
test_rebuilds
test_downloads
test_keys
echo "== a feed's package can be verified, downloaded and compared with Debian's archive"
