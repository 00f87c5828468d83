#!/usr/bin/env bash
# Keeps a feed in the GitHub release whose tag is PROA_FEED_RELEASE, for the hosted workflows:
#
#   github-feed.sh download DIR       copies its files into DIR
#   github-feed.sh package DIR KEYS   prints the path of the newest stable Debian package, if KEYS signed it
#   github-feed.sh upload DIR         uploads what has changed since the download, and the index last
set -euo pipefail
shopt -s inherit_errexit nullglob
directory=$(realpath -m "${2:?usage: github-feed.sh download DIR | package DIR KEYS | upload DIR}")

fail() { echo "github-feed: $*" >&2; exit 1; }
assets() { gh release view "$PROA_FEED_RELEASE" --json assets --jq '.assets[] | select(.state == "uploaded") | .name'; }
checksums() (cd "$directory" && for name in *; do sha256sum "$name"; done)

# proa-release cannot verify the package that it is about to come from.
verified_package() {
    local work signature name sha256 is_signed=
    work=$(mktemp -d)
    jq -r .signed "$directory/feed.json" | base64 -d >"$work/signed"
    # The prefix makes a raw Ed25519 key a SubjectPublicKeyInfo (RFC 8410).
    jq -r '"MCowBQYDK2VwAyEA" + .keys[0]' "$1/keys.json" | base64 -d >"$work/key"
    for signature in $(jq -r '.signatures[].signature' "$directory/feed.json"); do
        base64 -d <<<"$signature" >"$work/signature"
        if openssl pkeyutl -verify -pubin -keyform DER -inkey "$work/key" -rawin -in "$work/signed" \
            -sigfile "$work/signature" >/dev/null; then is_signed=yes; fi
    done
    [ -n "$is_signed" ] || fail "$directory/feed.json is not signed with the release key in $1"
    read -r name sha256 < <(jq -r '[.releases[] | select(.channel == "stable" and .architecture == "x86_64"
        and .files.package)] | sort_by(.published) | last.files.package // empty | "\(.name) \(.sha256)"' "$work/signed") ||
        fail "the feed has no stable package"
    rm -r "$work"
    sha256sum --status --check <<<"$sha256  $directory/$name" || fail "$name does not match the feed"
    echo "$directory/$name"
}

case $1 in
download)
    mkdir -p "$directory"
    names=$(assets)
    for name in $names; do gh release download "$PROA_FEED_RELEASE" --dir "$directory" --pattern "$name"; done
    checksums >"$directory.downloaded"
    ;;
package) verified_package "$3" ;;
upload)
    checksums >"$directory.current"
    for name in $(comm -13 <(sort "$directory.downloaded") <(sort "$directory.current") | cut -c 67-); do
        [ "$name" = feed.json ] || gh release upload "$PROA_FEED_RELEASE" --clobber "$directory/$name"
    done
    # --clobber deletes first, so a failure here would leave no index at all.
    gh release upload "$PROA_FEED_RELEASE" --clobber "$directory/feed.json" ||
        { sleep 30 && gh release upload "$PROA_FEED_RELEASE" --clobber "$directory/feed.json"; }
    for name in $(cut -c 67- "$directory.downloaded"); do
        [ -e "$directory/$name" ] || gh release delete-asset "$PROA_FEED_RELEASE" "$name" --yes
    done
    ;;
*) fail "unknown command $1" ;;
esac
