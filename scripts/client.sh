#!/usr/bin/env bash
# Builds the client-only program for this machine, on Linux or macOS, and packs it. Prints the paths of both.
#
# usage: scripts/client.sh [--binary FILE] [--out DIR]      --binary: instead of a new build; --out: instead of target/package
set -euo pipefail
umask 022
here=$PWD
cd "$(dirname "$0")/.."

usage() {
  echo "usage: scripts/client.sh [--binary FILE] [--out DIR]" >&2
  exit 64
}

target=${CARGO_TARGET_DIR:-target}
binary=
out=$target/package
while [ $# -gt 0 ]; do
  [ $# -ge 2 ] || usage
  # The realpath of macOS rejects a path that does not exist yet.
  path=$2
  [[ $path == /* ]] || path=$here/$path
  case $1 in
    --binary) binary=$path ;;
    --out) out=$path ;;
    *) usage ;;
  esac
  shift 2
done

if [ -z "$binary" ]; then
  cargo build --release --locked --package cli --bin hearth-client >&2
  mkdir -p "$target/client"
  binary=$target/client/hearth
  install -s "$target/release/hearth-client" "$binary"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
install "$binary" "$work/hearth"
install -m 644 LICENSE "$work"
scripts/licenses.sh cli >"$work/third-party-licenses.txt"

version=$("$binary" --version)
system=$(uname -s | tr '[:upper:]' '[:lower:]')
archive=$out/hearth-client-${version##* }-$system-$(uname -m).tar.gz
# When root unpacks the archive, the files must not belong to the user ID of whoever built it.
if [ "$system" = darwin ]; then owner=(--uid 0 --gid 0); else owner=(--owner 0 --group 0); fi
mkdir -p "$out"
tar -czf "$archive" "${owner[@]}" --numeric-owner -C "$work" hearth LICENSE third-party-licenses.txt
printf '%s\n' "$binary" "$archive"
