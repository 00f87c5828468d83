#!/usr/bin/env bash
# The everyday check: formatting, lints, and the tests of some areas: quick.sh [AREA...]
#
# The default is the areas with uncommitted changes, or those of the last commit if there are none. The unit tests
# and the area docs always run. `quick.sh --areas` prints the areas of the paths on its standard input.
set -euo pipefail
cd "$(dirname "$0")/.."

areas_of_paths() {
    local path
    while read -r path; do
        case $path in
        *.md | docs/* | .github/* | tests/docs/* | tests/dashboard/* | tests/prometheus/*) echo docs ;;
        src/etcd/* | src/metrics/* | applets/etcd* | tests/store/* | tests/clients/* | tests/released/*) echo store ;;
        src/key/* | src/transport/* | applets/proa_key* | applets/protected.rs | tests/access/*) echo access ;;
        src/fleet/* | src/compose/* | applets/fleetctl* | applets/fleetd.rs | tests/fleet/* | tests/stacks/*) echo fleet ;;
        src/provision/* | src/config/* | applets/proa_provision.rs | applets/coreos* | tests/formats/*) echo formats ;;
        src/update/* | release/* | applets/update* | applets/locksmith* | applets/omaha* | applets/slotctl* | tests/update/*) echo update ;;
        src/admin/* | src/machine/* | src/worker/* | src/backup/* | applets/proactl/* | applets/proad.rs | applets/context.rs) echo admin ;;
        src/volume/* | src/volume-operations/*) printf '%s\n' fleet volumes ;;
        src/network/* | applets/netd.rs) printf '%s\n' fleet network ;;
        src/supervisor/* | src/podman/* | src/image/* | src/docker/* | applets/docker* | applets/fleet_container.rs | tests/units/*) echo containers ;;
        src/boot/* | applets/init.rs | applets/proa_install.rs | buildroot/* | qemu/* | tests/releases/*) echo boot ;;
        tests/package/* | Makefile | .ci/*) echo package ;;
        # Code that every area uses gets one test of the store and one of whole machines.
        src/base/* | src/system/* | applets/* | tests/support/* | .cargo/* | Cargo.*) printf '%s\n' store admin ;;
        tests/machine/*) echo admin ;;
        tests/bench/* | tests/mutation/* | tests/ports/* | tests/runner/*) echo docs ;;
        src/*/* | tests/*/*) echo "quick: $path has no area; add its directory to tests/quick.sh" >&2 && return 2 ;;
        *) echo docs ;;
        esac
    done | sort -u
}

changed_paths() {
    local paths
    paths=$(git diff --name-only --diff-filter=d HEAD && git ls-files --others --exclude-standard)
    echo "${paths:-$(git show --name-only --diff-filter=d --format=)}"
}

if [ "${1:-}" = --areas ]; then areas_of_paths; exit; fi
areas=${*:-$(changed_paths | areas_of_paths)}
targets=(--test docs) machine_tests=() scripts=()
for area in $areas; do
    case $area in
    docs) ;;
    store) targets+=(--test store --test rules --test model --test v2 --test wire) ;;
    fleet) targets+=(--test fleet --test laws) ;;
    access | formats | update) targets+=(--test "$area") ;;
    admin) machine_tests+=(operations::namespaces::everyday_tasks volumes::power_cuts::a_restore) ;;
    volumes) machine_tests+=(volumes::commands:: volumes::power_cuts::a_move) ;;
    network) machine_tests+=(readiness::traffic::) ;;
    containers) machine_tests+=(docker_compat:: delivery::client::) ;;
    boot) machine_tests+=(kernel::it_switches update_machines::a_bad_release) ;;
    package) scripts+=(tests/package/dist.sh) ;;
    *)
        echo "quick: unknown area '$area'; expected docs, store, access, fleet, formats, update, admin, volumes," \
            "network, containers, boot or package" >&2
        exit 2
        ;;
    esac
done
echo "== checking:" $(printf '%s\n' docs $areas | sort -u)

cargo fmt --all --check
cargo clippy --workspace --all-targets --locked -- -D warnings
# The simulation takes a minute, and only the store's code can break it.
[[ $areas == *store* ]] || skip=(--skip simulation::)
cargo test --workspace --locked --no-fail-fast --lib --bin test-runner "${targets[@]}" -- \
    --quiet --test-threads=4 --skip exhaustive:: "${skip[@]}"
for script in "${scripts[@]}"; do "$script"; done
for name in "${machine_tests[@]}"; do tests/run.sh one "machine::$name"; done
