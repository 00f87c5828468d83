#!/usr/bin/env bash
# Installs what building and running needs and is not there yet, from Debian's own
# packages; `setup.sh tests` also what the tests need. Says what it installs; says
# nothing when there is nothing to do.
set -euo pipefail
cd "$(dirname "$0")/.."

packages=(
    # the compiler for RocksDB, what finds its source, and what its bindings are made with
    g++ make python3-minimal libclang-14-dev
    # the kernel
    linux-source-6.12 bc binutils bison flex kmod libelf-dev xz-utils zstd
    # the root file system and the disk image
    ca-certificates cpio debian-archive-keyring dosfstools e2fsprogs fdisk mmdebstrap mtools squashfs-tools uidmap
    # the keys that payloads are signed with
    openssl
    # running it
    qemu-system-x86
)
if [ "${1:-}" = tests ]; then
    packages+=(
        # starting it as a real machine does
        ovmf
        # the bus that tests meet the daemons on, and the clients of others on it
        bsdutils dbus-daemon libglib2.0-bin systemd
        # what the tests compare with
        cgpt curl docker-registry etcd-client etcd-server file gdisk
        # what sees the system calls of a write
        strace
        # the networks of the clients that the tests run
        iproute2 util-linux protobuf-compiler libprotobuf-dev
    )
    # What may be there from elsewhere than Debian, which would then refuse its own.
    command -v node >/dev/null && command -v npm >/dev/null || packages+=(nodejs npm)
    python3 -c 'import ensurepip, venv' 2>/dev/null || packages+=(python3-venv)
fi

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
    for pair in etcd-server:etcd docker-registry:docker-registry; do
        if [[ " ${missing[*]} " == *" ${pair%:*} "* ]] && [ -d /run/systemd/system ]; then
            "${as_root[@]}" systemctl --quiet disable --now "${pair#*:}.service" || true
        fi
    done
fi

command -v cargo >/dev/null || { echo "setup: no cargo; install Rust from https://rustup.rs" >&2; exit 1; }
oldest=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
found=$(cargo --version | cut -d' ' -f2)
printf '%s\n' "$oldest" "$found" | sort -VC ||
    { echo "setup: cargo is $found, at least $oldest is needed; rustup update brings it" >&2; exit 1; }
