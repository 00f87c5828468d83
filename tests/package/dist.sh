#!/usr/bin/env bash
# Tests `make outdated` and `make dist` against a local apt repository, without a network or root.
#
# They run in a scratch Git repository with the real Makefile, apt and dpkg. Stubs replace the scripts
# that compile, pack and sign; the other tests of this directory cover those.
set -euo pipefail
cd "$(dirname "$0")/../.."
if [ "${1:-}" != isolated ]; then
    # Drops the settings of the calling make, and the user's proxy and Git configuration.
    exec env -i PATH="$PATH" TMPDIR="${TMPDIR:-/tmp}" LC_ALL=C tests/package/dist.sh isolated
fi
. tests/package/check.sh
. tests/package/manual.sh

typed_outdated=$(block 'make outdated' docs/updates.md)
typed_dist=$(block 'make dist' docs/updates.md)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export HOME=$work PROA_CACHE=$work/cache APT_CONFIG=$work/apt.conf GIT_CONFIG_NOSYSTEM=1

# refused NAME PATTERN [VARIABLE=VALUE...]: `make dist` prints this one error, and builds nothing.
refused() {
    rm -f "$work/built"
    check "$1" 2 "$2"$'\nmake: ??? ?Makefile:+([0-9]): dist? Error 1' make dist "${@:3}"
    [ "$(wc -l <<<"$output")" = 2 ] || fail "$1: expected a single line of error"
    [ ! -e "$work/built" ] || fail "$1: the build started"
}

# publish ARCHIVE SUITE [NAME=VERSION...]: replaces a suite of the archive Debian or Debian-Security.
publish() (
    mkdir -p "$work/$1/dists/$2"/{main,non-free-firmware}/binary-amd64
    cd "$work/$1/dists/$2"
    for package in "${@:3}"; do
        printf 'Package: %s\nVersion: %s\nArchitecture: amd64\nFilename: none.deb\nSize: 1\n\n' "${package%=*}" "${package#*=}"
    done >main/binary-amd64/Packages
    touch non-free-firmware/binary-amd64/Packages
    {
        printf 'Label: %s\nCodename: %s\nDate: Wed, 01 Jan 2025 00:00:00 UTC\n' "$1" "$2"
        printf 'Architectures: amd64\nComponents: main non-free-firmware\nSHA256:\n'
        for file in */*/Packages; do echo " $(sha256sum <"$file" | cut -c 1-64) $(stat -c %s "$file") $file"; done
    } >Release
)

# Publishes the image's packages, this host's libraries, and the given security updates.
publish_all() {
    local suite
    for suite in trixie "$host_suite"; do
        publish Debian "$suite" bash=5.2-10 curl=8.1-3 openssl=3.5-1 tzdata=2026a-1 "${host_packages[@]}"
        publish Debian-Security "$suite-security" curl=8.1-2 "$@"
    done
}

# Runs a command while the security archive's server is down. apt-get update only warns about that.
without_security() {
    python3 -c 'import os, socket, subprocess, sys
reserved = socket.socket()
reserved.bind(("127.0.0.1", 0))
down = "http://127.0.0.1:%d/" % reserved.getsockname()[1]
sys.exit(subprocess.call(sys.argv[1:], env=dict(os.environ, SECURITY_MIRROR=down)))' "$@"
}

# Makes the local repository the mirror of apt, which then reads none of this host's configuration.
set_up_apt() {
    mkdir -p "$work"/apt/{lists/partial,empty}
    cat >"$APT_CONFIG" <<END
Dir::Etc "$work/apt"; Dir::Etc::Parts "empty"; Dir::Etc::SourceParts "empty"; Dir::Etc::PreferencesParts "empty";
Dir::State::Lists "$work/apt/lists"; Dir::State::status "/dev/null"; Dir::Cache "$work/apt";
APT::Sandbox::User "$(id -un)"; APT::Architectures "amd64";
Acquire::AllowInsecureRepositories "true"; Acquire::Retries::Delay "false";
END
    printf 'deb file:%s main\n' "$work/Debian trixie" "$work/Debian-Security trixie-security" >"$work/apt/sources.list"
    apt-get update >"$work/log" 2>&1 || fail "apt-get update: $(<"$work/log")"
    # shellcheck disable=SC2016 # for the inner shell
    check "the host's mirrors are used" 0 "file:$work/Debian/ file:$work/Debian-Security/" \
        bash -c '. buildroot/apt.sh; echo $debian $debian_security'
}

stub() { { printf '#!/bin/bash\nset -eu\n' && cat; } >"buildroot/$1.sh" && chmod +x "buildroot/$1.sh"; }

set_up_checkout() {
    mkdir -p "$work"/{checkout/buildroot,demo/licenses}
    cp --parents -t "$work/checkout" Makefile .gitignore buildroot/{apt,cache,dist,outdated,package-list,packages}.sh buildroot/{commit.rs,sources.txt}
    cd "$work/checkout"
    printf '[workspace.package]\nversion = "0.2.0"\n' >Cargo.toml
    printf '%s\n' bash openssl >buildroot/packages.txt
    # shellcheck disable=SC2016 # for the script
    echo 'debian_security=${SECURITY_MIRROR:-$debian_security}' >>buildroot/apt.sh
    printf 'Package: bash\nVersion: 5.2-10\n' >"$work/demo/licenses/bash"
    install -D /dev/null build/keys/keys.json
    stub setup <<<'touch ~/set-up'
    for name in cargo-cache rocksdb jemalloc debian kernel; do stub $name </dev/null; done
    stub demo-images <<<'echo ~/demo'
    stub progress <<'END'
[ "$1" = release ] || exit 0
touch ~/built
printf '#!/bin/sh\necho "proa version %s (commit %s)"\n' "${BINARY_VERSION:-0.2.0}" "$PROA_COMMIT" >~/proa
install -D ~/proa target/x86_64-unknown-linux-gnu/release/proa
END
    stub image <<'END'
cp "$(buildroot/packages.sh)" build/packages.list
echo "VERSION=${PROA_VERSION:-0.2.0}" >build/release-info
touch build/{proa.img.zst,vmlinuz,initrd,sbom.spdx.json} ${EDITED_MEANWHILE:-}
END
    stub media <<<'mkdir -p build/media/pxe; touch build/media/{proa.iso,proa.qcow2,pxe/install.cpio,pxe/boot.ipxe}'
    stub package <<'END'
. build/release-info
mkdir -p ~/deb/DEBIAN
chmod 755 ~/deb/DEBIAN
printf 'Package: proa\nVersion: %s\nArchitecture: all\nMaintainer: a test\nDescription: a test\n' "$VERSION" >~/deb/DEBIAN/control
dpkg-deb --root-owner-group --build ~/deb build/proa.deb >/dev/null
touch build/proa.tar.zst
END
    stub release <<'END'
. build/release-info
[ -z "${OMAHA_SERVER:-}" ]
mkdir -p "build/releases/$VERSION"
touch "build/releases/$VERSION"/{slot,release.json,"proa-$VERSION.payload"}
END
    git init --quiet --initial-branch=main
    git add --all
    git -c user.name=test -c user.email=test@proa.invalid commit --quiet --message test
}

outdated() { printf '%s\n' "$@" >"$work/list" && buildroot/outdated.sh "$work/list"; }

test_outdated() {
    publish_all openssl=3.5-2
    check 'current and newer packages pass' 0 '0 of 3 packages are outdated, 0 with security updates' \
        outdated 'bash 5.2-10' 'openssl 3.5-2' 'tzdata 1:2020a-1'
    check 'versions compare as in dpkg' 10 $'update    bash 5.2-9 -> 5.2-10\n1 of 2 *, 0 with security updates' \
        outdated 'bash 5.2-9' 'openssl 3.5-2'
    check 'a security update is marked' 11 $'security  openssl 3.5-1 -> 3.5-2\n1 of 1 *, 1 with security updates' \
        outdated 'openssl 3.5-1'
    check 'a superseded security update is marked' 11 'security  curl 8.1-1 -> 8.1-3*' outdated 'curl 8.1-1'
    check 'an installed security update is not' 10 'update    curl 8.1-2 -> 8.1-3*' outdated 'curl 8.1-2'
    check 'a removed package is reported' 10 $'removed   linux-image-6.1 6.1-1\n1 of 1 *' outdated 'linux-image-6.1 6.1-1'
    check 'an invalid list is an error' 1 "*invalid line 'bash'*" outdated bash
    check 'so is an invalid version' 1 "outdated: $work/list:2: invalid line 'bash new'*" outdated 'curl 8.1-3' 'bash new'
    seq 100000 >"$work/list"
    check 'so are more invalid lines than a pipe holds' 1 "*:1: invalid line '1'*" buildroot/outdated.sh "$work/list"
    check 'also for a build' 1 "*:1: invalid line '1'*" env PROA_PACKAGES="$work/list" buildroot/packages.sh
    check 'so is a binary file' 1 "*:1: invalid line 'a^@b'*" buildroot/outdated.sh <(printf 'a\0b\n')
    check 'so is an endless one' 1 '* is larger than 1 MiB; *' buildroot/outdated.sh /dev/zero
    check 'so is an empty one' 1 '* is empty; *' outdated ''
    check 'a list from Windows is read' 11 $'security  openssl 3.5-1 -> 3.5-2\n1 of 2 *' \
        outdated $'\xef\xbb\xbfbash 5.2-10\r' $'openssl 3.5-1\r' $'\r'
    check 'it has help' 0 'usage: outdated.sh *' buildroot/outdated.sh --help
    check 'a missing list is an error' 1 'outdated: no package list at *' buildroot/outdated.sh
    echo 'bash 5.2-10' >"$work/list"
    check 'an unreachable security archive is an error' 1 "outdated: cannot get Debian's package index: E: *127.0.0.1*" \
        without_security buildroot/outdated.sh "$work/list"
}

test_refusals() {
    local name
    publish_all
    # A cached list, which ordinary builds fall back to.
    buildroot/packages.sh >/dev/null
    for name in 0.3.0 0.2.0.0 0.2.01 0.2.0-rc1; do
        refused "version $name" "dist: PROA_VERSION=$name is not the version in Cargo.toml; *" PROA_VERSION=$name
    done
    for name in last "$work/list"; do
        refused 'an earlier package list' 'dist: PROA_PACKAGES=* may be stale; unset it' PROA_PACKAGES="$name"
    done
    echo >>Cargo.toml
    refused 'a changed file' 'dist: the tree has uncommitted changes, such as Cargo.toml; *'
    [ ! -e "$work/set-up" ] || fail 'the slow set-up ran before the checks that do not need it'
    git checkout --quiet Cargo.toml
    touch new
    refused 'an untracked file' 'dist: the tree has uncommitted changes, such as new; *'
    rm new
    refused 'missing keys' "dist: $work/none has no signing keys; *" PROA_KEYS="$work/none"
    refused 'an unreachable mirror' "outdated: cannot get Debian's package index: E: *" SECURITY_MIRROR="file:$work/none"
    check 'the current list needs every mirror' 1 'packages: cannot get the current package list: E: *127.0.0.1*' \
        without_security env PROA_PACKAGES=current buildroot/packages.sh
    rename_cached_list
    check 'ordinary builds still fall back' 0 'packages: cannot reach *; using the package list of 2020-01-01*' \
        env SECURITY_MIRROR="file:$work/none" buildroot/packages.sh
    publish_all libc6-dev=99:1
    refused 'an outdated C library' "dist: this host's * are outdated; run * apt-get install libc6-dev\`"
    publish_all bash=5.2-11
    refused 'outdated demo images' "dist: the demo's * outdated packages (bash); delete $work/demo"
    publish_all
    check 'a binary of another version' 2 '*dist: expected version 0.2.0 *, but built proa version 0.0.9 *' \
        make dist BINARY_VERSION=0.0.9
    check 'a change during the build' 2 '*dist: the tree has uncommitted changes, such as new; *' make dist EDITED_MEANWHILE=new
    rm new
    [ -z "$(compgen -G 'build/dist*')" ] || fail "a refused release left files in build"
}

rename_cached_list() {
    local list
    list=$(PROA_PACKAGES=last buildroot/packages.sh)
    mv "$list" "${list%-????-??-??}-2020-01-01"
}

# check_files VERSION: build/dist has exactly the files of this release, and a checksum for each.
check_files() {
    local files="boot.ipxe initrd install.cpio packages.list proa proa-$1.payload proa.deb proa.img.zst proa.iso"
    files+=" proa.qcow2 proa.tar.zst release.json sbom.spdx.json vmlinuz"
    check "the files of $1" 0 "SHA256SUMS $files" sh -c 'cd build/dist && echo *'
    check "the checksums of $1" 0 "${files// /: OK$'\n'}: OK" env -C build/dist sha256sum --check SHA256SUMS
}

test_a_security_update_is_shipped() {
    publish_all
    touch -d 2020-01-01 buildroot/commit.rs
    check 'a release is built, and not published' 0 "*dist: * has version 0.2.0 of commit $(git rev-parse --short=12 HEAD)" \
        make dist OMAHA_SERVER=unused PROA_COMMIT=other
    [ buildroot/commit.rs -nt Cargo.toml ] || fail "the programs were not linked again"
    check_files 0.2.0
    check 'it is current' 0 '0 of 2 packages are outdated*' bash -ec "$typed_outdated"
    publish_all openssl=3.5-2
    check 'an update appears' 2 'security  openssl 3.5-1 -> 3.5-2*' bash -ec "$typed_outdated"
    check 'a revision is built' 0 '*dist: * has version 0.2.0.1 of commit *' bash -ec "$typed_dist"
    check_files 0.2.0.1
    check "it ignored today's cached list" 0 '0 of 2 packages are outdated*' bash -ec "$typed_outdated"
}

test_clean_keeps_signing_keys() {
    install -D /dev/null 'build/my keys/prod/release.pk8'
    make --silent clean
    check 'make clean keeps signing keys and releases' 0 'keys my keys releases' sh -c 'cd build && echo *'
}

host_suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
mapfile -t host_packages < <(dpkg-query --show --showformat '${Package}=${Version}\n' 'lib*-dev' |
    grep -E '^(libc6|libgcc-[0-9]+|libstdc\+\+-[0-9]+)-dev=.' | sort -u)
publish_all
set_up_apt
set_up_checkout
test_outdated
test_refusals
test_a_security_update_is_shipped
test_clean_keeps_signing_keys
echo "== make dist and make outdated work"
