# Calls the same make targets as a developer does. Linted with actionlint, but never run.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  # Advisories and Debian's packages change without a commit.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

env:
  # Pinned, because each new clippy has new warnings.
  RUSTUP_TOOLCHAIN: 1.100.1
  PREREQUISITES: ca-certificates gcc git libc6-dev make rustup

defaults:
  run:
    shell: bash

# The build requires Debian, and the hosted runners have Ubuntu, so each job runs in a container.
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: debian:13
      # The tests create namespaces and mounts, and start virtual machines.
      options: --privileged --init
    steps:
      - &prerequisites
        name: Install Git, make and Rust
        run: |
          apt-get update
          xargs apt-get install -y --no-install-recommends <<<"$PREREQUISITES"
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --no-self-update --profile minimal --component clippy,rustfmt
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - &checkout
        uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version-file: tests/dashboard/package.json
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/proa/rocksdb-*
            ~/.cache/proa/jemalloc-*
          key: libraries-${{ hashFiles('Cargo.lock', 'buildroot/rocksdb.sh', 'buildroot/jemalloc.sh') }}
          restore-keys: libraries-
      - name: make test
        run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs
          path: target/test-logs

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: debian:13
    steps:
      - *prerequisites
      - run: cargo install --locked cargo-audit
      - *checkout
      - run: make audit

  dist:
    if: github.ref_type == 'tag'
    needs: [test, audit]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    environment: release
    concurrency:
      group: feed
    permissions:
      contents: write
    container:
      image: debian:13
      # mmdebstrap creates a mount namespace.
      options: --privileged --init
    env:
      PROA_KEYS: /tmp/keys
      PROA_PUBLIC: /tmp/public
      DEBFULLNAME: ${{ vars.DEBFULLNAME }}
      DEBEMAIL: ${{ vars.DEBEMAIL }}
    steps:
      - *prerequisites
      - *checkout
      # Without them, the build would create new keys, which no installed machine trusts.
      - name: Unpack the signing keys
        env:
          PROA_KEYS_TAR: ${{ secrets.PROA_KEYS_TAR }}
        run: |
          mkdir -m 700 "$PROA_KEYS"
          base64 -d <<<"$PROA_KEYS_TAR" | tar -xz -C "$PROA_KEYS"
          test -f "$PROA_KEYS/keys.json"
      - name: Download the feed
        if: vars.PROA_FEED_RELEASE != ''
        env: &release
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          PROA_FEED_RELEASE: ${{ vars.PROA_FEED_RELEASE }}
        run: apt-get install -y --no-install-recommends gh && buildroot/github-feed.sh download "$PROA_PUBLIC"
      # This fails unless the tag names the version in Cargo.toml, or a revision of it.
      - run: PROA_VERSION=${GITHUB_REF_NAME#v} make dist
      - uses: actions/upload-artifact@v4
        with:
          name: proa-${{ github.ref_name }}
          path: build/dist
          compression-level: 0
          if-no-files-found: error
      - name: Add the release to the feed
        if: vars.PROA_FEED_RELEASE != ''
        env: *release
        run: |
          target/x86_64-unknown-linux-gnu/release/proa-release feed --keys "$PROA_KEYS" --add build/dist "$PROA_PUBLIC"
          buildroot/github-feed.sh upload "$PROA_PUBLIC"
