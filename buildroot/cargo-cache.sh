#!/usr/bin/env bash
# Shares Cargo's output between clones through the cache: cargo-cache.sh save|restore
#
# Cargo compares modification times, so clones that shared a target directory could run each other's code.
# Instead, a new clone gets a copy, and each of its files gets the saved time only if it has the saved content.
# No program may contain the clone's path; `docs::tidy` checks that.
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
# Whether the file system of $2 has room for a copy of $1 in its place, and for a run of the tests.
has_room() {
    local tests_kib=$((8 << 20)) needed_kib replaced_kib free_kib
    needed_kib=$(du -sk --exclude=incremental "$1" | cut -f 1)
    replaced_kib=$([ ! -e "$2" ] || du -sk "$2" | cut -f 1)
    free_kib=$(df -k --output=avail "$(dirname "$2")" | tail -n 1)
    ((free_kib + replaced_kib >= needed_kib + tests_kib))
}

case ${1:-} in
save)
    rm -f "$saved/compiler"
    checksums >"$saved/checksums"
    cut -c 67- "$saved/checksums" | xargs -d '\n' stat -c %.9Y | paste - "$saved/checksums" >"$saved/times"
    # The copy only saves time, so it must neither fill the disk nor fail the build.
    if ! has_room target "$saved/target" || ! copy target "$saved/target"; then
        rm -rf "$saved/target"
        echo "== Cargo's output was not saved in $saved; check the free space there" >&2
        exit 0
    fi
    # Written last: an interrupted copy is never restored.
    rustc --version >"$saved/compiler"
    ;;
restore)
    [ ! -e target ] && [ "$(cat "$saved/compiler" 2>/dev/null)" = "$(rustc --version)" ] || exit 0
    has_room "$saved/target" target || exit 0
    echo "== restoring Cargo's output from $saved"
    git ls-files -z | xargs -0 touch --no-create --no-dereference
    awk -F '\t' 'NR == FNR { same[$0]; next } $2 in same' <(checksums) "$saved/times" |
        while read -r time _ path; do touch -d "@$time" "$path"; done
    # For a build script that depends on a directory, Cargo compares the directory's own time too.
    git ls-tree -r -d -z --name-only HEAD | xargs -0 --no-run-if-empty touch --no-create -d @0
    mkdir -p build
    copy "$saved/target" build/target.part
    mv build/target.part target
    ;;
*) echo "usage: cargo-cache.sh save|restore" >&2 && exit 2 ;;
esac
