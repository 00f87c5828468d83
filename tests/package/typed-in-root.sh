#!/usr/bin/env bash
# Runs inside a fresh Debian as its user, who types what is in ~/manual.
set -eEuo pipefail
trap 'tail -n 50 ~/shown ~/machines ~/units ~/value >&2' ERR

. ~/prompt.sh

echo "== typing: the package"
cluster ~/manual/package ~

echo "== typing: a stick"
bash -e ~/manual/stick >~/shown 2>&1
sha256sum --check image.sha256

echo "== typing: names that Debian has, too"
sudo DEBIAN_FRONTEND=noninteractive apt-get -qq install etcd-client >/dev/null
[ "$(bash -c 'readlink -f "$(command -v etcdctl)"')" = /usr/bin/etcdctl ]
[ "$(bash -c '. ~/manual/names; command -v etcdctl')" = /usr/lib/proa/bin/etcdctl ]

[ -e ~/manual/archive ] || exit 0
echo "== typing: the archive"
sudo apt-get -qq remove proa >/dev/null
cd build
cluster ~/manual/archive ~
