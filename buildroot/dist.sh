#!/usr/bin/env bash
# Builds everything to publish in build/dist, from a clean Git tree and current Debian packages.
#
# The version is the workspace's. PROA_VERSION may only add a revision number to it, for a rebuild
# with newer packages. All inputs are checked before anything is compiled.
set -euo pipefail
shopt -s inherit_errexit
umask 022
cd "$(dirname "$0")/.."

fail() { echo "dist: $*" >&2; exit 1; }

programs=target/x86_64-unknown-linux-gnu/release
source_version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' Cargo.toml)
version=${PROA_VERSION:-$source_version}

# Prints the commit. Untracked files count as changes: those in buildroot/overlay would be in the image.
clean_commit() {
    local changes
    [ -e .git ] || fail "$PWD is not a Git checkout; build releases from a clone"
    changes=$(git status --porcelain --untracked-files=normal)
    [ -z "$changes" ] || fail "the tree has uncommitted changes, such as $(sed -n '1s/^...//p' <<<"$changes"); commit or remove them"
    git rev-parse --short=12 HEAD
}

# Prints the names of the packages on standard input that have updates: outdated_names [CODENAME]
outdated_names() {
    local status=0
    cat >"$work/checked"
    buildroot/outdated.sh "$work/checked" "$@" >"$work/outdated" || status=$?
    [[ $status == @(0|10|11) ]] || exit 1
    sed '$d' "$work/outdated" | awk '{ print $2 }' | paste -sd ' '
}

# Prints the host's packages that are linked into the binary, as release/sbom/debian.rs finds them.
static_libraries() {
    local archive owner
    for archive in libc.a libgcc.a libstdc++.a; do
        owner=$(dpkg-query --search "$(realpath "$(g++ -print-file-name=$archive)")")
        dpkg-query --show --showformat '${Package} ${Version}\n' "${owner%%: *}"
    done
}

check_packages() {
    local libraries demo names
    libraries=$(static_libraries)
    names=$(outdated_names "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)" <<<"$libraries")
    [ -z "$names" ] ||
        fail "this host's statically linked libraries are outdated; run \`apt-get update && apt-get install $names\`"
    demo=$(buildroot/demo-images.sh)
    names=$(awk 'FNR == 1 { name = $2 } FNR == 2 { print name, $2 }' "$demo"/licenses/* | outdated_names)
    [ -z "$names" ] || fail "the demo's cached container images have outdated packages ($names); delete $demo"
}

check_versions() {
    local binary image package
    binary=$($programs/proa --version)
    image=$(sed -n 's/^VERSION=//p' build/release-info)
    package=$(dpkg-deb --field build/proa.deb Version)
    [ "$binary, $image, $package" = "proa version $source_version (commit $commit), $version, ${version/-/\~}" ] ||
        fail "expected version $version of commit $commit, but built $binary, image $image and package $package"
}

[[ $version =~ ^"$source_version"(\.[1-9][0-9]*)?$ ]] ||
    fail "PROA_VERSION=$version is not the version in Cargo.toml; unset it, or add a revision as in $source_version.1"
[ "${PROA_PACKAGES:-current}" = current ] ||
    fail "PROA_PACKAGES=$PROA_PACKAGES selects a package list that may be stale; unset it"
commit=$(clean_commit)
keys=${PROA_KEYS:-build/keys}
[ -f "$keys/keys.json" ] ||
    fail "$keys has no signing keys; set PROA_KEYS to your keys, or create the first ones with \`make keys\`"
make --no-print-directory tools
mkdir -p build
work=$(mktemp -d "$PWD/build/dist.XXXXXX")
trap 'rm -rf "$work"' EXIT
check_packages
list=$(PROA_PACKAGES=current buildroot/packages.sh)
cp "$list" "$work/packages.list"

# Cargo does not notice a new C library. This file is in the build script of each program, so all are linked again.
touch buildroot/commit.rs
# As arguments, these override the variables that the calling make passes on. Nothing is published yet.
make --no-print-directory media package release \
    PROA_PACKAGES="$work/packages.list" PROA_COMMIT="$commit" OMAHA_SERVER=
commit_now=$(clean_commit)
[ "$commit_now" = "$commit" ] || fail "the checkout moved from $commit to $commit_now during the build; run it again"
check_versions

mkdir "$work/dist"
cp -t "$work/dist" $programs/proa build/{proa.img.zst,vmlinuz,initrd,proa.deb,proa.tar.zst,sbom.spdx.json,packages.list} \
    build/media/{proa.iso,proa.qcow2,pxe/install.cpio,pxe/boot.ipxe} "build/releases/$version"/{release.json,*.payload}
(cd "$work/dist" && sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .)
rm -rf build/dist
mv "$work/dist" build/dist
echo "dist: $PWD/build/dist has version $version of commit $commit"
