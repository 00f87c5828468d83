#!/usr/bin/env bash
# The everyday check: formatting, lints, and the tests of some areas: quick.sh [AREA...]
#
# An area is store, access, fleet or update. The default is the areas with uncommitted changes, or
# those of the last commit if there are none. The tests of docs and source tree always run.
set -euo pipefail
cd "$(dirname "$0")/.."

changed_areas() {
    local files file
    files=$(git diff --name-only HEAD && git ls-files --others --exclude-standard)
    for file in ${files:-$(git show --name-only --format=)}; do
        case $file in
        *.md) ;;
        src/fleet/* | src/volume/* | src/container/* | src/compose/* | src/network/* | applets/fleet* | tests/fleet/*) echo fleet ;;
        src/provision/model/* | tests/formats/*) echo formats ;;
        src/etcd/* | applets/etcd* | tests/store/*) echo store ;;
        src/update/* | release/* | applets/update* | applets/locksmith* | applets/omaha* | tests/update/*) echo update ;;
        src/key/* | src/net/* | applets/proa_key* | tests/access/*) echo access ;;
        esac
    done | sort -u
}

areas=${*:-$(changed_areas)}
targets=(--test docs)
for area in $areas; do
    case $area in
    store) targets+=(--test store --test rules --test model --test v2 --test wire) ;;
    fleet) targets+=(--test fleet --test laws) ;;
    access | formats | update) targets+=(--test "$area") ;;
    *) echo "quick: unknown area '$area'; expected store, access, fleet, formats or update" >&2; exit 2 ;;
    esac
done
echo "== checking: docs" $areas

cargo fmt --all --check
cargo clippy --workspace --all-targets --locked -- -D warnings
# The simulation takes a minute, and only the store's code can break it.
[[ $areas == *store* ]] || skip=(--skip simulation::)
cargo test --workspace --locked --no-fail-fast --lib "${targets[@]}" -- --quiet --test-threads=4 --skip exhaustive:: "${skip[@]}"
