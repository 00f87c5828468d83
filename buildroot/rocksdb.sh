#!/usr/bin/env bash
# Builds RocksDB's C++ once and prints the folder that holds librocksdb.a.
#
# Compiling it takes minutes, and cargo would do it again for each profile and target
# folder. The result is kept outside the clone under a key made of everything it
# depends on: the crate, the compiler and the flags. Most of the time goes into headers,
# which nearly all files share: a compiler that gets 24 files at once reads them once. With
# twice as many it needs 1.9 GB of memory, and each core has a compiler.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

# -Os: 43 % less code than -O3 for the same build time. What each write passes through is built for
# speed: functions of a few bytes are called there again and again if they are not inlined.
opt_level=s
# With -Os alone a few bytes are copied by `rep movsb`, which many processors are slow to begin.
flags=-mstringop-strategy=libcall
fast='^(db/(builder|db_iter|dbformat|memtable|output_validator|table_cache|write_batch|write_thread)
db/compaction/compaction_(iterator|outputs)
db/db_impl/db_impl_write
file/writable_file_writer
memory/(concurrent_)?arena
memtable/skiplistrep
cache/(lru|sharded)_cache
table/block_based/(binary_search_index_reader|block|block_based_table_(builder|iterator|reader)|block_builder|block_cache)
table/block_based/(filter_policy|flush_block_policy|full_filter_block|index_builder|reader_common)
table/(compaction_merging_iterator|format|get_context|merging_iterator)
util/(coding|comparator|crc32c|dynamic_bloom|hash|slice|status|xxhash))\.cc$'
fast=${fast//$'\n'/|}
key=$({
    grep -A3 '^name = "librocksdb-sys"' Cargo.lock
    g++ --version | head -n 1
    echo "opt-level=$opt_level"
    cat buildroot/rocksdb.sh
} | content_key)
out=$cache_root/rocksdb-$key

if [ ! -f "$out/librocksdb.a" ]; then
    echo "building RocksDB into $out (once, some minutes)" >&2
    mkdir -p "$out"
    work=$(mktemp -d "$cache_root/rocksdb-build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    crate=$(cargo metadata --format-version 1 --locked |
        python3 -c 'import json, sys
print(next(p["manifest_path"] for p in json.load(sys.stdin)["packages"] if p["name"] == "librocksdb-sys"))')
    cp -r "$(dirname "$crate")" "$work/crate"
    cp Cargo.lock "$work/crate"
    (
        cd "$work/crate"
        join() { split -l 24 --additional-suffix=.cc - "rocksdb/$1-"; }
        grep -v build_version.cc rocksdb_lib_sources.txt | grep -vE "$fast" | join small
        grep -E "$fast" rocksdb_lib_sources.txt | join fast
        sed -i 's/.*/#include "&"/' rocksdb/{small,fast}-*.cc
        sed -i '1i #pragma GCC optimize("O2")' rocksdb/fast-*.cc
        (cd rocksdb && ls fast-*.cc small-*.cc) >rocksdb_lib_sources.txt
    )
    # From here, for the flags in .cargo/config.toml. The crate's build warns that this is not for
    # one kind of processor alone, which is what we want.
    env -u ROCKSDB_LIB_DIR -u ROCKSDB_STATIC \
        CARGO_PROFILE_RELEASE_OPT_LEVEL=$opt_level CXXFLAGS=$flags \
        cargo build --release --manifest-path "$work/crate/Cargo.toml" \
        --no-default-features --features bindgen-runtime --target-dir "$work/target" \
        >"$work/log" 2>&1 || { tail -n 30 "$work/log" >&2; exit 1; }
    built=$(find "$work" -path '*/out/librocksdb.a' | head -n 1)
    # Renamed last: a build that is cut off leaves no half archive behind.
    cp "$built" "$out/librocksdb.a.part"
    mv "$out/librocksdb.a.part" "$out/librocksdb.a"
fi
echo "$out"
