#!/bin/sh
# Cargo's wrapper of rustc. It keeps the builder's paths out of the panic messages of release binaries.
# rustflags cannot do that, because it does not expand variables. The last matching prefix wins.
case "$*" in
*"--out-dir "*/release/*)
    exec "$@" --remap-path-prefix="${RUSTUP_HOME:-$HOME/.rustup}=rustup" \
        --remap-path-prefix="$CARGO_MANIFEST_DIR=$CARGO_PKG_NAME-$CARGO_PKG_VERSION" \
        ${OUT_DIR:+--remap-path-prefix="$OUT_DIR=$CARGO_PKG_NAME-$CARGO_PKG_VERSION/generated"}
    ;;
esac
exec "$@"
