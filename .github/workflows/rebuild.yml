# Keeps the feed in the GitHub release PROA_FEED_RELEASE patched; docs/publishing.md has the setup. Linted with actionlint, but never run.
name: Rebuild

on:
  schedule:
    - cron: "43 5,17 * * *"
  workflow_dispatch:

permissions:
  contents: read

# The job dist of ci.yml writes the feed too.
concurrency:
  group: feed

defaults:
  run:
    shell: bash

jobs:
  rebuild:
    # A fork has neither keys nor a feed.
    if: vars.PROA_FEED_RELEASE != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    environment: release
    permissions:
      contents: write
    container:
      image: debian:13
      # mmdebstrap creates a mount namespace, and QEMU uses KVM if the runner has it.
      options: --privileged --init
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates gh git jq openssl
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Download the feed
        env: &release
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          PROA_FEED_RELEASE: ${{ vars.PROA_FEED_RELEASE }}
        run: buildroot/github-feed.sh download /tmp/public
      - name: Unpack the signing keys
        env:
          PROA_KEYS_TAR: ${{ secrets.PROA_KEYS_TAR }}
        run: mkdir -m 700 /tmp/keys && base64 -d <<<"$PROA_KEYS_TAR" | tar -xz -C /tmp/keys
      - name: Install the feed's package
        run: |
          package=$(buildroot/github-feed.sh package /tmp/public /tmp/keys)
          apt-get install -y "$package"
      - run: proa-release rebuild --keys /tmp/keys /tmp/public
      - name: Upload the feed
        env: *release
        run: buildroot/github-feed.sh upload /tmp/public
