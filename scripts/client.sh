#!/usr/bin/env bash
# Builds the client-only program for this machine, on Linux or macOS, and packs it. Prints the paths of both.
#
# usage: scripts/client.sh
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
cargo build --release --locked --package cli --bin hearth-client >&2
mkdir -p "$target/client" "$target/package"
install -s "$target/release/hearth-client" "$target/client/hearth"
cp LICENSE "$target/client"
scripts/licenses.sh cli >"$target/client/third-party-licenses.txt"

version=$("$target/client/hearth" --version)
system=$(uname -s | tr '[:upper:]' '[:lower:]')
archive=$target/package/hearth-client-${version##* }-$system-$(uname -m).tar.gz
tar -czf "$archive" -C "$target/client" hearth LICENSE third-party-licenses.txt
printf '%s\n' "$target/client/hearth" "$archive"
