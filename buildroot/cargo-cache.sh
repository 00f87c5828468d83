#!/usr/bin/env bash
# Shares Cargo's output between clones through the cache: cargo-cache.sh save|restore
#
# Cargo compares modification times, so clones that shared a target directory could run each other's code.
# Instead, a new clone gets a copy, and each of its files gets the saved time only if it has the saved content.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

[ -e .git ] || exit 0
saved=$cache_root/cargo
mkdir -p "$saved"
exec 9>"$saved/lock"
flock 9

# Prints the checksum and path of every source file.
checksums() { git ls-files -z | while IFS= read -rd '' path; do [ -L "$path" ] || [ ! -f "$path" ] || printf '%s\0' "$path"; done | xargs -0 sha256sum; }
copy() { rsync --archive --hard-links --delete --exclude={incremental/,/test-logs/,/contexts/,'/*/tmp/*'} "$1/" "$2"; }

case ${1:-} in
save)
    rm -f "$saved/compiler"
    checksums >"$saved/checksums"
    cut -c 67- "$saved/checksums" | xargs -d '\n' stat -c %.9Y | paste - "$saved/checksums" >"$saved/times"
    copy target "$saved/target"
    # Written last: an interrupted copy is never restored.
    rustc --version >"$saved/compiler"
    ;;
restore)
    [ ! -e target ] && [ "$(cat "$saved/compiler" 2>/dev/null)" = "$(rustc --version)" ] || exit 0
    echo "== restoring Cargo's output from $saved"
    git ls-files -z | xargs -0 touch --no-create --no-dereference
    awk -F '\t' 'NR == FNR { same[$0]; next } $2 in same' <(checksums) "$saved/times" |
        while read -r time _ path; do touch -d "@$time" "$path"; done
    # These compile the clone's path into a program.
    { git grep -lE 'env!\("CARGO_(BIN_EXE|MANIFEST_DIR|TARGET_TMPDIR)' -- '*.rs' || [ $? = 1 ]; } |
        xargs --no-run-if-empty touch --no-create
    mkdir -p build
    copy "$saved/target" build/target.part
    mv build/target.part target
    ;;
*) echo "usage: cargo-cache.sh save|restore" >&2 && exit 2 ;;
esac
