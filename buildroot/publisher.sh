#!/usr/bin/env bash
# Reads and writes publisher.txt:
#
#   publisher.sh set KEYS URL   records a feed and the public keys in the directory KEYS
#   publisher.sh feed KEYS      prints the feed if those are its keys; others could not install its releases
#   publisher.sh check URL      fails unless URL can be a feed
set -euo pipefail
file=$(dirname "$0")/publisher.txt

fail() { echo "publisher: $*" >&2; exit 1; }
value() { sed -n "s/^$1=//p" "$file"; }
check() {
    [[ $1 =~ ^https?://[][A-Za-z0-9.:-]+(/[A-Za-z0-9._~%+/-]*)?$ ]] ||
        fail "PROA_FEED=$1: expected https://HOST/PATH, without credentials or a query"
}
# The first key set never changes, and the feed has the chain from it to the current one.
first_keys() { cat "$1/keys-first.json" 2>/dev/null || cat "$1/keys.json"; }

case ${1:-} in
set)
    check "$3"
    [ -f "$2/keys.json" ] || fail "$2 has no signing keys; set PROA_KEYS, or create them with \`make keys\`"
    text=$(grep '^#' "$file" && echo "feed=$3" && echo "keys=$(first_keys "$2")")
    echo "$text" >"$file"
    echo "publisher: commit $file"
    ;;
feed) [ "$(value keys)" != "$(first_keys "$2")" ] || value feed ;;
check) check "$2" ;;
*) echo "usage: publisher.sh set KEYS URL | feed KEYS | check URL" >&2 && exit 2 ;;
esac
