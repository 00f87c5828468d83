#!/usr/bin/env bash
# Says how long the parts of a first start take, and how far they are.
#
#   progress.sh                    what has to be made here, and how long that takes
#   progress.sh PART COMMAND...    runs the command; says once a minute how far it is
#
# Parts run side by side, so each says whole lines. What a command says is printed if it fails,
# and warnings in any case. A part whose result is there ends at once and says nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh

# Minutes of processor time, measured on a server with two cores. They hold until a part has
# shown its own speed.
declare -A core_minutes=([RocksDB]=11 [programs]=13 [release]=26 [image]=2 [boot]=4)
# What is there when a part is done, whatever it was made of.
declare -A results=(
    [RocksDB]="$cache_root/rocksdb-*/librocksdb.a"
    [programs]='target/x86_64-unknown-linux-gnu/quick/proa'
    [release]='target/x86_64-unknown-linux-gnu/release/proa'
    [image]='build/quick/image.key'
)
cores=$(nproc)

newest() { compgen -G "$1" | xargs -r ls -td | head -n 1; }

minutes() { # SECONDS
    local count=$((($1 + 59) / 60))
    if [ $count -le 1 ]; then echo "a minute"; else echo "$count minutes"; fi
}

plan() {
    local part all=0 lines=
    for part in RocksDB programs image; do
        compgen -G "${results[$part]}" >/dev/null && continue
        all=$((all + core_minutes[$part]))
        lines+="   $part: $(minutes $((core_minutes[$part] * 60 / cores)))"$'\n'
    done
    [ -n "$lines" ] || return 0
    all=$((all + core_minutes[boot]))
    echo "== the first run takes about $(minutes $((all * 60 / cores))) on $cores cores, later runs only boot"
    echo "$lines   boot: $(minutes $((core_minutes[boot] * 60 / cores)))"
}

# Prints how many steps of a part are done, and how many it has.
steps() {
    local work
    case $1 in
    RocksDB)
        work=$(newest "$cache_root/rocksdb-build.*")
        echo "$(find "$work/target" -name '*.o' | grep -cE '(small|fast)-..\.o$')" "$(wc -l <"$work/crate/rocksdb_lib_sources.txt")"
        ;;
    # The last steps take as long as forty others.
    programs | release)
        echo "$(grep -c '^ *Compiling' "$log")" $(($(cargo tree --locked -p proa -p proa-qemu -p proa-release \
            -e normal,build --prefix none --no-dedupe | cut -d ' ' -f 1,2 | sort -u | wc -l) + 40))
        ;;
    esac
}

say_how_far() {
    local part=$1 done=0 all=0 left
    # Of what was begun or made before, nobody knows how much is left.
    [ -n "$was_there" ] || read -r done all < <(steps "$part" 2>/dev/null) || true
    left=$((core_minutes[$part] * 60 / cores - SECONDS))
    if [ "${done:-0}" -gt 0 ] && [ "$done" -lt "${all:-0}" ]; then
        left=$((SECONDS * (all - done) / done))
        echo "   $part: $((100 * done / all)) %, about $(minutes $left) left"
    elif [ $left -gt 0 ]; then
        echo "   $part: about $(minutes $left) left"
    else
        echo "   $part: nearly done"
    fi
}

report() {
    local next=60
    # Short sleeps, for the last one outlives this.
    until [ $SECONDS -ge 3 ]; do sleep 1; done
    echo "== building: $1"
    while sleep 1 && kill -0 $$; do
        if [ $SECONDS -ge $next ]; then
            say_how_far "$1"
            next=$((SECONDS + 60))
        fi
    done
}

run() {
    local part=$1 status=0
    shift
    log=$(mktemp)
    was_there=$(compgen -G "${results[$part]}" || true)
    # Programs go on where they were cut off.
    [ "$part" = RocksDB ] || [ ! -d "$(dirname "${results[$part]}")/build" ] || was_there=yes
    report "$part" &
    reporter=$!
    trap 'kill $reporter; rm -f "$log"' EXIT
    "$@" >"$log" 2>&1 || status=$?
    if [ $status -ne 0 ]; then
        grep -v '^ *\(Compiling\|Download\|Updating\)' "$log" >&2 || true
        echo "$part: failed" >&2
    else
        sed -n '/^warning/,/^$/p' "$log" >&2
        [ $SECONDS -lt 3 ] || echo "   $part: done after $(minutes $SECONDS)"
    fi
    return $status
}

if [ $# -eq 0 ]; then plan; else run "$@"; fi
