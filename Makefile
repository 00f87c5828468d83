# Names, not logic: what a word means is in buildroot/, qemu/ and tests/.
#
#   make run               boot a cluster of three virtual machines and deploy a demo application
#   make run UNIT=compose.yaml  the same with your own Compose file or unit file
#   make one T=NAME        compile and run one test; NAME is its function, or CRATE::MODULE::FUNCTION
#   make quick             run the lints and the tests of the areas that you changed (AREAS="fleet admin" selects them)
#   make test              run everything that CI runs (ONLY=TEXT selects tests by name)
#   make prove             run the long tests, or continue an interrupted run (STAGES="a b", ONLY=TEXT; DRY_RUN=1 builds, and lists the tests)
#   make nightly           run the randomized tests for longer and with a new seed (STAGES="a b")
#   make bench             run all benchmarks, or those in STAGES="a b"; use an idle machine
#   make bench-store       benchmark only the store (BENCH="--keys 1000 --only put" selects rows)
#   make bench-fleet       benchmark the scheduler and API with simulated machines (BENCH="--machines 1000")
#   make bench-services    time the start and rolling update of 30 replicas (REPLICAS=N, NOMAD=binary)
#   make bench-volumes     measure how long a volume move stops its service
#   make bench-backups     time a backup beside restic alone
#   make bench-builds      time an edit's deployment beside podman build and a rolling update
#   make bench-commands    time the everyday commands beside podman, and on large inputs (ROWS=podman,files)
#   make bench-network     benchmark the service network and HTTPS (PROXIES=directory with caddy and traefik)
#   make profile           profile the store's CPU time under load
#   make image             build build/proa.img, its kernel, initrd and SBOM
#   make media             build the ISO, the qcow2 image and the network boot files in build/media
#   make package           build build/proa.deb, build/proa.tar.zst and their checksums
#   make units UNITS=DIR   run the unit files in DIR, with placeholder container images
#   make stacks STACKS=DIR compare the Compose projects in DIR with docker-compose, and deploy them
#   make soak              run an hour of random deployments, backups and faults (MINUTES=N, SEED=N)
#   make operations        test all of proactl's tasks on virtual machines
#   make provisioning      test the installation media, disk controllers and user data in virtual machines
#   make screenshots       regenerate the pictures of the dashboard
#   make keys              create the signing keys in build/keys, or in PROA_KEYS
#   make publisher PROA_FEED=URL  make that feed and your keys the defaults of this repository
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

# The shipped programs, whose image is in build, and those of `make run` and the tests, whose image is in build/quick.
release := target/x86_64-unknown-linux-gnu/release
quick := target/x86_64-unknown-linux-gnu/quick
as_shipped := PROA_BIN=$(abspath $(release)/proa) PROA_RELEASE=$(abspath $(release)/proa-release) PROA_IMAGE_DIR=build
as_quick := PROA_BIN=$(abspath $(quick)/proa) PROA_RELEASE=$(abspath $(quick)/proa-release) PROA_IMAGE_DIR=build/quick
# RocksDB and jemalloc are compiled once and found by every profile.
with_libraries = ROCKSDB_STATIC=1 ROCKSDB_LIB_DIR="$$(buildroot/rocksdb.sh)" JEMALLOC_OVERRIDE="$$(buildroot/jemalloc.sh)"
cargo = $(with_libraries) cargo
# Tests always name the whole workspace: a part of it enables other features of its dependencies,
# which are then built again.
cargo_test = $(cargo) test --workspace --locked --no-fail-fast
quick_test = $(as_quick) $(cargo_test)
# An emulated machine needs a CPU of its own.
one_at_a_time := --test machine -- --nocapture --test-threads=1
machine_test = $(as_quick) $(cargo_test) $(one_at_a_time)
shipped_machine_test = $(as_shipped) $(cargo_test) $(one_at_a_time)
# buildroot/commit.rs would find the same value, but cause a link of several minutes in every new clone.
sources := $(shell grep '^[.A-Za-z]' buildroot/sources.txt)
commit := $(or $(shell git log -1 --abbrev=12 --format=%h -- $(sources) 2>/dev/null),unknown)
changes := $(shell git status --porcelain -- $(sources) 2>/dev/null)
export PROA_COMMIT ?= $(commit)$(if $(changes),-dirty)
# Images of earlier releases, as COMMIT/image.tar.zst. The upgrade tests are skipped without them.
export PROA_RELEASED := $(abspath $(or $(RELEASED),$(PROA_RELEASED),../shared/released))

.PHONY: help tools setup rocksdb jemalloc debian demo-images slow build quick-programs test-programs image quick-image media quick-media package package-check keys publisher release dist outdated audit delta run check unit crates differential clients simulation cluster units stacks soak operations provisioning screenshots one quick test prove nightly planned-benchmarks bench bench-etcd bench-store bench-fleet bench-services bench-volumes bench-backups bench-builds bench-commands bench-network load profile clean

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

differential clients units stacks soak operations provisioning screenshots bench bench-store bench-services bench-volumes bench-backups bench-builds bench-commands bench-network profile: setup

build: rocksdb jemalloc
	@$(with_libraries) buildroot/progress.sh release \
		cargo build --release --locked -p proa -p proa-qemu -p proa-release

quick-programs: rocksdb jemalloc
	@$(with_libraries) buildroot/progress.sh programs \
		cargo build --profile quick --locked -p proa -p proa-qemu -p proa-release

image: build debian demo-images
	@buildroot/image.sh $(release)/proa

quick-image: quick-programs debian demo-images
	@$(as_quick) buildroot/quick-image.sh $(quick)/proa

media: image
	@buildroot/media.sh

quick-media: quick-image
	@$(as_quick) buildroot/media.sh build/quick

package: image
	@buildroot/package.sh $(release)

# The package as its users get it, in a fresh Debian.
package-check: package
	tests/package/run.sh

keys: build
	@$(release)/proa-release keygen "$${PROA_KEYS:-build/keys}"

publisher:
	@buildroot/publisher.sh set "$${PROA_KEYS:-build/keys}" "$${PROA_FEED:-}"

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

# The parts run side by side, so that downloads overlap with compiling.
run: tools
	@buildroot/progress.sh
	@PROA_PACKAGES=$${PROA_PACKAGES:-last} $(MAKE) --no-print-directory -j4 quick-image
	@echo "== booting the cluster"
	@exec $(quick)/proa-qemu cluster --image build/quick --machines 3 $(if $(UNIT),--unit "$(UNIT)")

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

one: slow
	@$(if $(T),,echo 'usage: make one T=NAME' >&2; exit 2)
	@$(with_libraries) tests/suite.sh tests/run.sh one "$$T"

quick: slow
	@$(with_libraries) tests/suite.sh tests/quick.sh $(AREAS)

# The same random stream for Debian's etcd and for ours.
differential: quick-programs
	PROA_FUZZ_SECONDS=120 $(quick_test) --test store -- --nocapture differential::

# Clients of etcd as their users get them.
clients: quick-programs
	@echo "== running clients of etcd"
	PROA_CONFIG_DIR=/nonexistent PROA_BIN=$(abspath $(quick)/proa) tests/clients/run.sh proa

# A cluster on one thread, in virtual time: one seed after another for 90 seconds.
simulation: slow
	PROA_SIMULATION_S=$(or $(SIMULATION_S),90) $(cargo_test) --lib simulation::runs::fresh_seeds -- --nocapture

# Only the machines of the image, in QEMU and in namespaces.
cluster:
	@$(MAKE) --no-print-directory test ONLY=machine::

# Unit files as people wrote them for CoreOS: those in UNITS, else those of tests/units.
units: quick-image
	UNITS="$(UNITS)" $(machine_test) --ignored unit_files::

# Compose projects, one per subdirectory of STACKS (default: tests/stacks). ONLY=a,b selects some.
stacks: quick-image
	PROA_STACKS="$(STACKS)" PROA_ONLY="$(ONLY)" $(quick_test) --test fleet -- --nocapture --ignored compose::
	PROA_STACKS="$(STACKS)" PROA_ONLY="$(ONLY)" $(machine_test) --ignored stacks::

soak: image
	PROA_SOAK_MINUTES=$(or $(MINUTES),60) PROA_SEED=$(or $(SEED),$$RANDOM) $(shipped_machine_test) --ignored soak::no_daemon_keeps_growing

operations: quick-image
	$(machine_test) --ignored operations::

provisioning: quick-media
	$(machine_test) --ignored unattended:: kernel:: provisioning:: system::

screenshots: quick-image
	PROA_SCREENSHOTS=$(abspath docs/images) $(machine_test) operations::dashboard::

# The image has priority, because parts of its build leave cores idle.
test-programs: slow
	@mkdir -p target
	@$(with_libraries) nice -n 19 cargo build --workspace --locked --tests --bin test-runner \
		--message-format=json-render-diagnostics >target/tests.json

# Builds everything once, then runs the queue of tests/plan.txt.
test prove nightly planned-benchmarks: setup
	@$(MAKE) --no-print-directory -j4 quick-media test-programs
	@trap 'buildroot/cargo-cache.sh save' EXIT; $(with_libraries) tests/suite.sh tests/run.sh $(@:planned-benchmarks=bench)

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
	PROA_REPLICAS=$(or $(REPLICAS),30) PROA_NOMAD="$(abspath $(NOMAD))" $(shipped_machine_test) --ignored services_benchmark::

bench-volumes: image
	$(shipped_machine_test) --ignored volumes::load::benchmark

bench-backups: image
	$(shipped_machine_test) --ignored backups::benchmark

bench-builds: image
	$(shipped_machine_test) --ignored delivery::benchmark

bench-commands: image
	PROA_ROWS=$(ROWS) $(shipped_machine_test) --ignored delivery::commands

bench-network: image
	PROA_PROXIES="$(abspath $(PROXIES))" $(shipped_machine_test) --ignored service_network::scale:: ingress::benchmark::

bench: planned-benchmarks
	@$(if $(STAGES)$(ONLY)$(DRY_RUN),,$(MAKE) bench-etcd)

# For the last two cargo replaces the release by programs that can unwind, which no user runs.
bench-etcd: image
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
