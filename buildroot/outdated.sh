#!/usr/bin/env bash
# Lists the Debian packages that have updates: outdated.sh [LIST [CODENAME]]
#
# LIST has a package and its version on each line (default: build/packages.list). CODENAME is their
# Debian release (default: the image's). The exit status is 0 if all are current, 10 if there are
# updates, and 11 if some are security updates.
set -euo pipefail
usage="usage: outdated.sh [LIST [CODENAME]]"
[[ ${1:-} != @(-h|--help) ]] || { echo "$usage"; exit; }
[[ $# -le 2 && ${1:-} != -* ]] || { echo "$usage" >&2; exit 2; }
input=${1:-} codename=${2:-}
[[ -z $input || $input == /* ]] || input=$PWD/$input
cd "$(dirname "$0")/.."
. buildroot/apt.sh
. buildroot/package-list.sh

fail() { echo "outdated: $*" >&2; exit 1; }

input=${input:-$PWD/build/packages.list}
[ -r "$input" ] && [ ! -d "$input" ] || fail "no package list at $input; specify an image's packages.list"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# A copy, because the input may be a pipe. An image's list has 7 kB.
list=$work/list
head -c $((1 << 20 | 1)) "$input" >"$list"
[ "$(stat -c %s "$list")" -le $((1 << 20)) ] || fail "$input is larger than 1 MiB; specify an image's packages.list"
# Editors add a byte order mark, CRLF, and blank lines at the end.
LC_ALL=C sed -i -z 's/^\xef\xbb\xbf//; s/\r\n/\n/g; s/\n*$//' "$list"
[ -s "$list" ] || fail "$input is empty; specify an image's packages.list"
check_list "$list" "$input"

sources=$(if [ -n "$codename" ]; then suites "$codename"; else image_suites; fi)
apt_home "$work" --error-on=any <<<"$sources" >"$work/log" 2>&1 ||
    fail "cannot get Debian's package index: $(grep -m 1 '^E:' "$work/log")"
cut -d ' ' -f 1 "$list" | xargs apt-cache "${apt_options[@]}" madison >"$work/available" ||
    fail "apt-cache cannot read Debian's package index"

# A package counts as a security update even if a point release has since superseded the fix.
declare -A newest=() secured=()
# Each line is: NAME | VERSION | URI SUITE/COMPONENT ARCHITECTURE Packages
while read -r name _ version _ _ suite _; do
    if [ -z "${newest[$name]:-}" ] || dpkg --compare-versions "$version" gt "${newest[$name]}"; then
        newest[$name]=$version
    fi
    # apt lists the highest version first.
    if [[ $suite == *-security/* ]]; then secured[$name]=${secured[$name]:-$version}; fi
done <"$work/available"

total=0 updates=0 security=0
while read -r name version || [ -n "$name" ]; do
    total=$((total + 1))
    if [ -z "${newest[$name]:-}" ]; then
        kind=removed
    elif dpkg --compare-versions "$version" ge "${newest[$name]}"; then
        continue
    elif dpkg --compare-versions "$version" lt "${secured[$name]:-}"; then
        kind=security security=$((security + 1))
    else
        kind=update
    fi
    updates=$((updates + 1))
    printf '%-8s  %s %s%s\n' "$kind" "$name" "$version" "${newest[$name]:+ -> ${newest[$name]}}"
done <"$list"

echo "$updates of $total packages are outdated, $security with security updates"
[ $security -eq 0 ] || exit 11
[ $updates -eq 0 ] || exit 10
