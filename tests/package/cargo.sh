#!/usr/bin/env bash
# Types the commands of docs/package.md that install Proa by cargo, from this checkout's last
# commit. It compiles everything but RocksDB, whose library is there.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tests/package/manual.sh

# What apt installs there is on this machine by buildroot/setup.sh.
commands=$(block 'cargo install' docs/package.md | sed -e '/^sudo apt /d' -e "s,URL,file://$PWD,")
ROCKSDB_LIB_DIR=$(buildroot/rocksdb.sh)
export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CARGO_INSTALL_ROOT=$work/installed PATH=$work/installed/bin:$PATH
# Not in the checkout, whose settings for cargo its users do not have.
cd "$work"
bash -ec "$commands"
for name in etcd etcdctl fleetctl; do
    [ "$(command -v "$name")" = "$work/installed/bin/$name" ]
done
etcdctl version
echo "== docs/package.md installs Proa by cargo"
