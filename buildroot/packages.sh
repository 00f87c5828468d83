#!/usr/bin/env bash
# Prints the file that lists the Debian packages of the image, each with its version.
#
# The list is of today: the archive is asked once a day. PROA_PACKAGES names another one, as it
# lies beside each image (packages.list), and with it the same packages come again;
# PROA_PACKAGES=last is what was asked for last, whenever that was.
# PROA_PACKAGES=current queries the archive now, and fails if any part of it is unreachable.
set -euo pipefail
cd "$(dirname "$0")/.."
. buildroot/cache.sh
. buildroot/package-list.sh

fail() { echo "packages: $*" >&2; exit 1; }

wanted=${PROA_PACKAGES:-}
if [ -n "$wanted" ] && [ "$wanted" != last ] && [ "$wanted" != current ]; then
    [ -f "$PROA_PACKAGES" ] && [ -s "$PROA_PACKAGES" ] || fail "PROA_PACKAGES=$PROA_PACKAGES: no such list"
    check_list "$PROA_PACKAGES" "$PROA_PACKAGES"
    realpath "$PROA_PACKAGES"
    exit
fi

names=$(grep -v -e '^#' -e '^$' buildroot/packages.txt)
key=$({ echo "$names" && cat "${PROA_APT_SOURCES:-/dev/null}"; } | content_key)
list=$cache_root/packages-$key-$(date +%F)
last=$(compgen -G "$cache_root/packages-$key-*" | LC_ALL=C sort | tail -n 1 || true)
if [ "$wanted" = last ]; then list=${last:-$list}; fi
strict=()
if [ "$wanted" = current ]; then strict=(--error-on=any); fi
if [ ! -s "$list" ] || [ "$wanted" = current ]; then
    . buildroot/apt.sh
    [ -f "$keyring" ] || fail "no $keyring; buildroot/setup.sh installs it"
    mkdir -p "$cache_root"
    work=$(mktemp -d "$cache_root/packages-build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    # shellcheck disable=SC2086 # one word a name
    resolve() {
        apt_home "$work" "${strict[@]}" <<<"$(image_suites)" &&
            apt-get "${apt_options[@]}" -s --no-install-recommends install $names >"$work/plan"
    }
    if resolve >"$work/log" 2>&1; then
        sed -nE 's/^Inst ([^ ]+) \(([^ ]+) .*/\1 \2/p' "$work/plan" | LC_ALL=C sort >"$work/list"
        [ -s "$work/list" ] || fail "apt named no packages"
        mv "$work/list" "$list"
    elif [ "$wanted" = current ]; then
        fail "cannot get the current package list: $(grep -m 1 '^E:' "$work/log")"
    else
        [ -n "$last" ] || { tail -n 15 "$work/log" >&2; fail "cannot reach $debian"; }
        echo "packages: cannot reach $debian; using the package list of ${last: -10}" >&2
        list=$last
    fi
fi
echo "$list"
