#!/usr/bin/env bash
# Types the commands of docs/client.md for this checkout's last commit, and cross-compiles the client for arm64 Linux
# and macOS. The Linux builds deploy the demo. Arguments select among: install arm64 macos
# Where rustup cannot add the targets, set CROSS_RUST to the prefix of a Rust installation that has them.
set -euo pipefail
cd "$(dirname "$0")/../.."
. buildroot/cache.sh
. tests/package/manual.sh

readonly MAX_INSTALL_S=300 ARM=aarch64-unknown-linux-gnu MAC=aarch64-apple-darwin
root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"

# Runs a command as on a user's computer, without this checkout's settings and libraries.
outside() (
    cd "$work"
    unset ROCKSDB_LIB_DIR ROCKSDB_STATIC JEMALLOC_OVERRIDE
    "$@"
)

deploy_demo() {
    PROA_CLIENT=$1 cargo test --workspace --locked --test machine -- --nocapture delivery::client::
}

# cross TARGET CARGO [RUSTC-FLAG...]
cross() {
    local PATH=${CROSS_RUST:+$CROSS_RUST/bin:}$PATH
    [ -d "$(rustc --print target-libdir --target "$1")" ] || rustup target add "$1"
    outside "$2" rustc --manifest-path "$root/Cargo.toml" --target-dir "$root/target/client" --target "$1" \
        --locked -p proa --bin proa --no-default-features --profile client -- "${@:3}"
}

check_install() {
    local commands start=$SECONDS
    commands=$(block 'cargo install' docs/client.md | sed "s,URL,file://$root,")
    CARGO_INSTALL_ROOT=$work/installed PATH=$work/installed/bin:$PATH outside bash -ec "$commands"
    local elapsed_s=$((SECONDS - start))
    echo "== cargo install took $elapsed_s s on $(nproc) cores"
    deploy_demo "$work/installed/bin/proa"
    [ $elapsed_s -le $MAX_INSTALL_S ]
}

check_arm64() {
    buildroot/setup.sh cross
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc cross $ARM cargo
    deploy_demo "qemu-aarch64 -L /usr/aarch64-linux-gnu $root/target/client/$ARM/client/proa"
}

# Zig has the C compiler, the linker and the system library's symbols for macOS.
check_macos() {
    local tools=$cache_root/cross-zig
    if [ ! -x "$tools/bin/cargo-zigbuild" ]; then
        python3 -m venv "$tools"
        "$tools/bin/pip" install --quiet 'cargo-zigbuild==0.20.*' 'ziglang==0.13.*'
    fi
    # A dependency names this framework of Apple's SDK. The link fails if the client ever uses one of its symbols.
    mkdir -p "$tools/CoreFoundation.framework"
    printf '%s\n' '--- !tapi-tbd' 'tbd-version: 4' 'targets: [ arm64-macos ]' \
        'install-name: /System/Library/Frameworks/CoreFoundation.framework/Versions/A/CoreFoundation' '...' \
        >"$tools/CoreFoundation.framework/CoreFoundation.tbd"
    PATH=$tools/bin:$PATH cross $MAC cargo-zigbuild -L "framework=$tools"
    file "$root/target/client/$MAC/client/proa" | grep 'Mach-O 64-bit arm64 executable'
}

[ $# -gt 0 ] || set -- install arm64 macos
for name; do
    "check_$name"
    echo "== $name: ok"
done
