# Names, not logic: what a word means is in buildroot/, qemu/ and tests/.
#
#   make run               boot a cluster of three virtual machines and deploy a demo application
#   make run UNIT=compose.yaml  the same with your own Compose file or unit file
#   make quick             run the lints and the tests of the areas that you changed
#   make test              run everything that CI runs (ONLY=TEXT selects tests by name)
#   make prove             run the long tests, or continue an interrupted run (STAGES="a b" selects stages)
#   make bench             benchmark against Debian's etcd; use an idle machine
#   make bench-store       benchmark only the store (BENCH="--keys 1000 --only put" selects rows)
#   make bench-fleet       benchmark the scheduler and API with simulated machines (BENCH="--machines 1000")
#   make bench-services    time the start and rolling update of 30 replicas (REPLICAS=N, NOMAD=binary)
#   make bench-volumes     measure how long a volume move stops its service
#   make bench-backups     time a backup beside restic alone
#   make bench-builds      time an edit's deployment beside podman build and a rolling update
#   make bench-network     benchmark the service network and HTTPS (PROXIES=directory with caddy and traefik)
#   make profile           profile the store's CPU time under load
#   make image             build build/proa.img, its kernel, initrd and SBOM
#   make media             build the ISO, the qcow2 image and the network boot files in build/media
#   make package           build build/proa.deb, build/proa.tar.zst and their checksums
#   make units UNITS=DIR   run the unit files in DIR, with placeholder container images
#   make stacks STACKS=DIR compare the Compose projects in DIR with docker-compose, and deploy them
#   make updates           test good and bad updates, and power failures, in virtual machines
#   make soak              run an hour of random deployments, backups and faults (MINUTES=N, SEED=N)
#   make operations        test all of proactl's tasks on virtual machines
#   make provisioning      test the installation media, disk controllers and user data in virtual machines
#   make screenshots       regenerate the pictures of the dashboard
#   make release           build and sign update payloads; publish them if OMAHA_SERVER is set
#   make dist              build everything to publish in build/dist, from a clean tree and current packages
#   make outdated          list the image's Debian packages that have updates (LIST=packages.list of another image)
#   make audit             check the Rust dependencies for security advisories
#   make delta OLD=binary  print the size of a delta update from another binary
#   make check             check formatting, lints and API documentation

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# The tests run tools from there, which Debian puts only into root's PATH.
export PATH := $(PATH):/usr/sbin:/sbin

release := target/x86_64-unknown-linux-gnu/release
# RocksDB and jemalloc are compiled once and found by every profile.
with_libraries = ROCKSDB_STATIC=1 ROCKSDB_LIB_DIR="$$(buildroot/rocksdb.sh)" JEMALLOC_OVERRIDE="$$(buildroot/jemalloc.sh)"
cargo = $(with_libraries) cargo
# Tests always name the whole workspace: a part of it enables other features of its dependencies,
# which are then built again.
cargo_test = $(cargo) test --workspace --locked --no-fail-fast
release_test = PROA_BIN=$(abspath $(release)/proa) $(cargo_test)
# An emulated machine needs a CPU of its own.
machine_test = $(release_test) --test machine -- --nocapture --test-threads=1
# buildroot/commit.rs would find the same value, but cause a link of several minutes in every new clone.
sources := $(shell grep '^[.A-Za-z]' buildroot/sources.txt)
commit := $(or $(shell git log -1 --abbrev=12 --format=%h -- $(sources) 2>/dev/null),unknown)
changes := $(shell git status --porcelain -- $(sources) 2>/dev/null)
export PROA_COMMIT ?= $(commit)$(if $(changes),-dirty)
# Images of earlier releases, as COMMIT/image.tar.zst. The upgrade tests are skipped without them.
export PROA_RELEASED := $(abspath $(or $(RELEASED),$(PROA_RELEASED),../shared/released))

.PHONY: help tools setup rocksdb jemalloc debian demo-images slow build test-programs image media package package-check release dist outdated audit delta run check unit crates differential clients simulation cluster units stacks updates soak operations provisioning screenshots quick test prove bench bench-store bench-fleet bench-services bench-volumes bench-backups bench-builds bench-network load profile clean

help:
	@sed -n 's/^#   //p' Makefile

# What a first start needs, and what the tests need besides.
tools:
	@buildroot/setup.sh
	@buildroot/cargo-cache.sh restore

setup: tools
	@buildroot/setup.sh tests

# What takes long or is downloaded, and is kept in a cache outside the clone.
rocksdb: tools
	@buildroot/progress.sh RocksDB buildroot/rocksdb.sh

jemalloc: tools
	@buildroot/jemalloc.sh >/dev/null

# At a low priority, this uses the core that the final link leaves idle.
debian: tools
	@debian=$$(nice -n 19 buildroot/debian.sh); nice -n 19 buildroot/kernel.sh "$$debian" >/dev/null

demo-images: tools
	@mkdir -p build; images=$$(nice -n 19 buildroot/demo-images.sh); ln -sfn "$$images" build/demo-images

slow: setup rocksdb jemalloc

differential clients units stacks updates soak operations provisioning screenshots bench bench-store bench-services bench-volumes bench-backups bench-builds bench-network profile: setup

build: rocksdb jemalloc
	@$(with_libraries) buildroot/progress.sh programs \
		cargo build --release --locked -p proa -p proa-qemu -p proa-release

image: build debian demo-images
	@buildroot/image.sh $(release)/proa

media: image
	@buildroot/media.sh

package: image
	@buildroot/package.sh $(release)

# The package as its users get it, in a fresh Debian.
package-check: package
	tests/package/run.sh

release: image
	buildroot/release.sh

dist:
	@buildroot/dist.sh

outdated:
	@buildroot/outdated.sh $(if $(LIST),"$(LIST)")

# Not part of `check`: it downloads the advisory database, so its result changes without a commit.
audit:
	@cargo audit --version >/dev/null 2>&1 || \
		{ echo 'audit: cargo-audit is not installed; run `cargo install --locked cargo-audit`' >&2; exit 1; }
	cargo audit

delta: image
	@buildroot/payload-sizes.sh $(OLD)

# The parts run side by side, for the programs end with minutes on a single core.
run: tools
	@buildroot/progress.sh
	@PROA_PACKAGES=$${PROA_PACKAGES:-last} $(MAKE) --no-print-directory -j4 image
	@echo "== booting the cluster"
	@exec $(release)/proa-qemu cluster --image build --machines 3 $(if $(UNIT),--unit "$(UNIT)")

check: slow
	cargo fmt --all --check
	tests/dashboard/check.sh
	luacheck --quiet --std lua54 --read-globals core -- src/network/model/actions.lua
	$(cargo) clippy --workspace --all-targets --locked -- -D warnings
	promtool test rules tests/prometheus/alerts_test.yml
	RUSTDOCFLAGS="-D warnings" $(cargo) doc --workspace --no-deps --locked

# Everything that needs no image.
unit: crates area-store area-access area-fleet area-formats area-update area-docs

crates: slow
	$(cargo_test) --exclude proa

# More threads than CPUs: these tests mostly wait for elections and timers.
area-%: slow
	$(cargo_test) --test $* -- --test-threads=3

quick: slow
	@$(with_libraries) tests/suite.sh tests/quick.sh $(AREAS)

# The same random stream for Debian's etcd and for ours.
differential: build
	PROA_FUZZ_SECONDS=120 $(release_test) --test store -- --nocapture differential::

# Clients of etcd as their users get them.
clients: build
	@echo "== running clients of etcd"
	PROA_CONFIG_DIR=/nonexistent PROA_BIN=$(abspath $(release)/proa) tests/clients/run.sh proa

# A cluster on one thread, in virtual time: one seed after another for 90 seconds.
simulation: slow
	PROA_SIMULATION_S=$(or $(SIMULATION_S),90) $(cargo_test) --lib simulation::runs::fresh_seeds -- --nocapture

# Only the machines of the image, in QEMU and in namespaces.
cluster:
	@$(MAKE) --no-print-directory test ONLY=machine::

# Unit files as people wrote them for CoreOS: those in UNITS, else those of tests/units.
units: image
	UNITS="$(UNITS)" $(machine_test) --ignored unit_files::

# Compose projects, one per subdirectory of STACKS (default: tests/stacks). ONLY=a,b selects some.
stacks: image
	PROA_STACKS="$(STACKS)" PROA_ONLY="$(ONLY)" $(release_test) --test fleet -- --nocapture --ignored compose::
	PROA_STACKS="$(STACKS)" PROA_ONLY="$(ONLY)" $(machine_test) --ignored stacks::

# Updates of one machine and of three, good and bad ones, and with power cuts.
updates: image
	$(machine_test) --include-ignored update_machines:: update_cluster:: update_power::

soak: image
	PROA_SOAK_MINUTES=$(or $(MINUTES),60) PROA_SEED=$(or $(SEED),$$RANDOM) $(machine_test) --ignored soak::

operations: image
	$(machine_test) --ignored operations::

provisioning: media
	$(machine_test) --ignored unattended:: kernel:: provisioning:: system::

screenshots: image
	PROA_SCREENSHOTS=$(abspath docs/images) $(machine_test) operations::dashboard::

# The release build has priority, so that its final link runs while this still has work for the other cores.
test-programs: slow
	@mkdir -p target
	$(with_libraries) nice -n 19 cargo build --workspace --locked --tests --bin test-runner \
		--message-format=json-render-diagnostics >target/tests.json

# Builds everything once, then runs the queue of tests/plan.txt.
test prove: setup
	@$(MAKE) --no-print-directory -j4 media test-programs
	@trap 'buildroot/cargo-cache.sh save' EXIT; $(with_libraries) tests/suite.sh tests/run.sh $@

# The programs that put a load on the store, and the real etcd as they are told of it. They
# unwind, so that a failure ends their servers and removes the data.
load: tools
	CARGO_PROFILE_RELEASE_PANIC=unwind cargo build --release --locked -p proa-bench
peers = $$(buildroot/peers.sh | sed 's,\(.*\) \(.*\),etcd-\1=\2/usr/bin/etcd,')

# On a machine that does nothing else, in alternating rounds with the real etcd.
bench-store: build load
	peers=$(peers); $(release)/bench-store --json target/store.json --svg target/store.svg $(BENCH) $$peers

# With the packages of `build`, the dependencies keep their features and are not compiled again.
bench-fleet: build
	$(cargo) build --release --locked -p proa -p proa-qemu -p proa-release -p proa-bench-fleet --bin bench-fleet
	$(release)/bench-fleet --svg target/fleet.svg $(BENCH)

# On one machine in namespaces, beside podman alone and optionally Nomad.
bench-services: image
	PROA_REPLICAS=$(or $(REPLICAS),30) PROA_NOMAD="$(abspath $(NOMAD))" $(machine_test) --ignored services_benchmark::

bench-volumes: image
	$(machine_test) --ignored volumes::load::benchmark

bench-backups: image
	$(machine_test) --ignored backups::benchmark

bench-builds: image
	$(machine_test) --ignored delivery::benchmark

bench-network: image
	PROA_PROXIES="$(abspath $(PROXIES))" $(machine_test) --ignored service_network::scale:: ingress::benchmark::

# For the last two cargo replaces the release by programs that can unwind, which no user runs.
bench: image
	$(MAKE) bench-store
	peers=$(peers); $(release)/bench-pauses $$peers
	cp $(release)/proa target/measured
	for bench in update start; do PROA_BIN=$(abspath target/measured) $(cargo) bench --locked -p proa --bench $$bench; done

# By thread and by part.
profile: load
	@buildroot/profile.sh

# Not the keys, without which no machine would take another release, and not the
# releases, which the next ones are differences to. An empty target is not restored from the cache.
# PROA_KEYS may have put signing keys (*.pk8) anywhere in build.
clean:
	rm -rf target
	mkdir target
	[ ! -d build ] || find build -mindepth 1 -maxdepth 1 ! -name keys ! -name releases \
		-exec sh -c '[ -z "$$(find "$$1" -name "*.pk8" -print -quit)" ]' sh {} \; -exec rm -rf {} +
