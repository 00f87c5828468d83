#!/usr/bin/env bash
# Where the store's processor time goes under load, by thread and by part.
#
# Builds a binary that keeps its symbols, beside the other builds: some minutes the first time.
# Needs `perf` (Debian: linux-perf) and the right to use it.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v perf >/dev/null || { echo "profile: there is no perf; install linux-perf" >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# perf ends with the server, whoever ends that, and has then written all it knows.
# The server starts when perf records: a thread that begins while perf attaches would be missing.
mkfifo "$work/control" "$work/answer"
cat >"$work/server" <<END
#!/bin/bash
perf record -q -F 499 -p \$\$ -D -1 --control "fifo:$work/control,$work/answer" -o "$work/data" 2>"$work/errors" &
echo \$! >"$work/perf"
{ echo enable >&3; read -r -t 10 -u 4; } 3<>"$work/control" 4<>"$work/answer"
exec "$PWD/target/profile/x86_64-unknown-linux-gnu/release/proa" "\$@"
END
chmod +x "$work/server"

export ROCKSDB_STATIC=1 CARGO_PROFILE_RELEASE_STRIP=none
ROCKSDB_LIB_DIR=$(buildroot/rocksdb.sh)
export ROCKSDB_LIB_DIR
cargo build --release --locked -p proa --target-dir target/profile
PROA_BIN=$work/server target/x86_64-unknown-linux-gnu/release/bench-store \
    --only "put, 256 clients, 1 member" --keys 10000 --rounds 1 --seconds 5 --even-if-busy
while kill -0 "$(<"$work/perf")" 2>/dev/null; do sleep 0.1; done
[ -s "$work/data" ] || { cat "$work/errors" >&2; exit 1; }

report() { perf report -i "$work/data" --stdio -F "overhead,$1" 2>/dev/null | grep -v '^#' | grep . || true; }
printf '\n| thread | %% |\n|---|---|\n'
report comm | awk '$1 + 0 >= 1 { share = $1; $1 = ""; printf "| %s | %.0f |\n", substr($0, 2), share }'

# The first pattern that fits says whose a function is; what was inlined is its caller's.
printf '\n| part | %% |\n|---|---|\n'
report sym | awk '
    function part(name) {
        if (name ~ /^\[k\].*(futex|sched|switch|wake|idle)/) return "kernel: changing threads"
        if (name ~ /^\[k\].*(tcp|ip_|inet|sock|skb|net|loopback|dev_)/) return "kernel: network"
        if (name ~ /^\[k\]/) return "kernel: the rest"
        if (name ~ /_rjem_|malloc|free|realloc|operator (new|delete)/) return "malloc and free"
        if (name ~ /mem(cpy|move|set|cmp)/) return "copying and comparing"
        if (name ~ /rocksdb|proa_etcd_store|::database::|::applier::/) return "applying to RocksDB"
        if (name ~ /proa_etcd_member::log::|crc32c/) return "the log"
        if (name ~ /raft|protobuf|proa_etcd_replica|::node::core::/) return "raft"
        if (name ~ /tokio|mio::/) return "tokio"
        if (name ~ /h2::|hyper|http|tonic|prost|proa_etcd|bytes::|futures|hashbrown|indexmap|slab::/) return "HTTP/2 and gRPC"
        return "the rest"
    }
    { share = $1; $1 = ""; sum[part(substr($0, 2))] += share }
    END { for (name in sum) printf "| %s | %.0f |\n", name, sum[name] }' | sort -t '|' -k 3 -rn
