#!/usr/bin/env bash
# Checks every prerequisite of the build before anything is compiled, and installs the missing Debian
# packages; `setup.sh tests` adds those of the tests. Prints nothing when there is nothing to do.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { echo "setup: $*" >&2; exit 1; }

# Until the system is known, only what macOS's bash 3 can run.
[ "$(uname -sm)" = "Linux x86_64" ] || fail "building Proa requires Debian 12 or 13 on x86-64; this is $(uname -sm)"
os() { sed -n "s/^$1=//p" /etc/os-release 2>/dev/null | tr -d '"'; }
case "$(os ID) $(os VERSION_ID)" in
"debian 12" | "debian 13") ;;
*)
    system=$(os PRETTY_NAME) || system="an unknown system"
    unsupported="building Proa requires Debian 12 or 13; this is $system"
    command -v apt-get >/dev/null || fail "$unsupported"
    [ -n "${PROA_ANY_SYSTEM:-}" ] || fail "$unsupported. Set PROA_ANY_SYSTEM=1 to try anyway."
    ;;
esac

command -v cargo >/dev/null || fail "cargo is not installed; install Rust from https://rustup.rs"
oldest=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
found=$(cargo --version | cut -d' ' -f2) || fail "cargo does not run; run \`rustup default stable\`"
printf '%s\n' "$oldest" "$found" | sort -VC ||
    fail "cargo is $found, but $oldest or newer is required; run \`rustup update\`"
if [ "${1:-}" = tests ]; then
    for tool in fmt clippy; do
        cargo $tool --version >/dev/null 2>&1 || fail "cargo $tool is missing; run \`rustup component add rustfmt clippy\`"
    done
fi

. buildroot/cache.sh
for dir in "$PWD" "$cache_root"; do
    mkdir -p "$dir" 2>/dev/null && [ -w "$dir" ] || fail "cannot write to $dir as $(id -un)"
done
# A first build writes about 4 GiB, and the compiler of RocksDB needs 1 GiB of memory.
if [ ! -d target ]; then
    for dir in "$PWD" "$cache_root"; do
        free_mib=$(df --output=avail -m "$dir" | tail -n 1)
        [ $((free_mib)) -ge 5120 ] || fail "$dir has $((free_mib)) MiB free; the build requires 5 GiB"
    done
    memory_mib=$(awk '/^(MemTotal|SwapTotal):/ { sum += $2 } END { print int(sum / 1024) }' /proc/meminfo)
    [ "$memory_mib" -ge 2800 ] || fail "this system has $memory_mib MiB of memory and swap; the build requires 3 GiB"
fi

packages=(
    # the compiler for RocksDB, what finds its source, and what its bindings are made with
    g++ make python3-minimal libclang-dev
    # the kernel's modules and the boot files
    binutils kmod xz-utils zstd
    # the root file system and the disk image
    ca-certificates cpio debian-archive-keyring dosfstools e2fsprogs fdisk mmdebstrap mtools squashfs-tools uidmap
    # the ISO and the qcow2 image
    qemu-utils xorriso
    # the keys that payloads are signed with
    openssl
    # the cache of Cargo's output
    rsync
    # running it
    qemu-system-x86
)
if [ "${1:-}" = tests ]; then
    packages+=(
        # starting it as a real machine does
        ovmf dnsmasq-base ipxe-qemu
        # the bus that tests meet the daemons on, and the clients of others on it
        bsdutils dbus-daemon libglib2.0-bin systemd
        # a TPM, a key server, and another computer that opens an encrypted disk
        swtpm swtpm-tools tang socat cryptsetup-bin
        # what the tests compare with
        cgpt curl docker-registry etcd-client etcd-server file gdisk
        # an ACME server, and the load generator for HTTPS
        pebble wrk
        # promtool, which tests the alert rules
        prometheus
        # the linter for the proxy's actions
        lua-check
        # the other ends of SSH and NFS
        openssh-client nfs-ganesha nfs-ganesha-vfs rpcbind
        # a browser for the dashboard
        chromium chromium-driver fonts-inter
        # what checks the package
        lintian
        # what sees the system calls of a write
        strace
        # the networks of the clients that the tests run
        iproute2 procps util-linux protobuf-compiler libprotobuf-dev
    )
    # What may be there from elsewhere than Debian, which would then refuse its own.
    command -v node >/dev/null && command -v npm >/dev/null || packages+=(nodejs npm)
    command -v git >/dev/null || packages+=(git)
    python3 -c 'import ensurepip, venv' 2>/dev/null || packages+=(python3-venv)
fi
# `setup.sh cross` adds what compiles and runs the client for arm64.
[ "${1:-}" != cross ] || packages+=(gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user)

# dpkg-query fails for a package that it does not know, and has named the others then.
installed=$(dpkg-query -W -f '${db:Status-Status} ${Package}\n' "${packages[@]}" 2>/dev/null |
    sed -n 's/^installed //p' || true)
mapfile -t missing < <(printf '%s\n' "${packages[@]}" | grep -vxFf <(echo "$installed"))
if [ ${#missing[@]} -gt 0 ]; then
    as_root=()
    if [ "$(id -u)" -ne 0 ]; then
        command -v sudo >/dev/null ||
            { echo "setup: not root and no sudo; as root: apt-get install ${missing[*]}" >&2; exit 1; }
        as_root=(sudo)
    fi
    echo "== installing ${missing[*]}"
    log=$(mktemp)
    trap 'rm -f "$log"' EXIT
    # A fresh machine often updates its own packages after the boot, and apt lets only one at it.
    apt() {
        local patience=$((SECONDS + 600)) is_said=
        until "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive LC_ALL=C apt-get -qq "$@" >"$log" 2>&1; do
            grep -q 'Could not get lock' "$log" && [ "$SECONDS" -lt "$patience" ] || return 1
            [ -n "$is_said" ] || echo "== waiting for another program that uses apt"
            is_said=yes
            sleep 2
        done
    }
    install() { apt install -y --no-install-recommends "${missing[@]}"; }
    # The package lists of a fresh machine are missing, those of an old one stale.
    if ! install; then
        apt update || cat "$log" >&2
        install || { tail -n 15 "$log" >&2; echo "setup: apt-get could not install ${missing[*]}" >&2; exit 1; }
    fi
    # These packages start servers of their own on this host, which nobody asked for.
    for pair in etcd-server:etcd docker-registry:docker-registry nfs-ganesha:nfs-ganesha prometheus:prometheus \
        rpcbind:rpcbind tang:tangd.socket; do
        if [[ " ${missing[*]} " == *" ${pair%:*} "* ]] && [ -d /run/systemd/system ]; then
            "${as_root[@]}" systemctl --quiet disable --now "${pair#*:}" || true
        fi
    done
fi
