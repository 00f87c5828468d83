#!/usr/bin/env bash
# Builds jemalloc once and prints the path of its static library.
#
# The options are those of tikv-jemalloc-sys in a release build. Its build script would compile every file three
# times for each profile, and take longest without optimization.
#
# Few arenas and no huge pages limit the memory over which a daemon's small heap can spread.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

key=$({ grep -A3 '^name = "tikv-jemalloc-sys"' Cargo.lock && cc --version && cat buildroot/jemalloc.sh; } | content_key)
library=$cache_root/jemalloc-$key/libjemalloc_pic.a

if [ ! -f "$library" ]; then
    mkdir -p "${library%/*}"
    work=$(mktemp -d "$cache_root/jemalloc-build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    crate=$(cargo metadata --quiet --format-version 1 --locked |
        grep -oE '"/[^"]*/tikv-jemalloc-sys-[^/"]*/Cargo.toml' | cut -c 2- | xargs -d '\n' dirname)
    cp -r "$crate"/jemalloc/. "$crate/configure/configure" "$work"
    (
        cd "$work" &&
            CFLAGS='-O2 -g0 -ffunction-sections -fdata-sections -fPIC -static -march=x86-64' sh configure \
                --with-version="${crate##*+}" --disable-{cxx,doc,shared,stats} --with-private-namespace=_rjem_ \
                --with-malloc-conf=background_thread:false,narenas:2,thp:never &&
            MAKEFLAGS='' make -j "$(nproc)" lib/libjemalloc_pic.a
    ) >"$work/log" 2>&1 || { tail -n 30 "$work/log" >&2; exit 1; }
    mv "$work/lib/libjemalloc_pic.a" "$library"
fi
echo "$library"
