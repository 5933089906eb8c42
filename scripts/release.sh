#!/usr/bin/env bash
# Builds the files of a release for this machine's architecture: the Debian package, the tarball, the client, the Python and
# TypeScript libraries, the install script and their checksums. Prints their paths. It publishes nothing.
#
# usage: scripts/release.sh [--binary FILE] [--client FILE] [--out DIR]
#   --binary  the server, instead of a new build
#   --client  the client, instead of a new build
#   --out     a new or empty directory, instead of target/release-files, which each run replaces
set -euo pipefail
umask 022
export LC_ALL=C
here=$PWD
cd "$(dirname "$0")/.."

usage() {
  echo "usage: scripts/release.sh [--binary FILE] [--client FILE] [--out DIR]" >&2
  exit 64
}

die() {
  printf 'release: %s\n' "$*" >&2
  exit 1
}

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)

# check_version FILE VERSION
check_version() {
  [ "$2" = "$version" ] || die "$1 has version '$2', but Cargo.toml has $version"
}

check_program() {
  local printed
  printed=$("$1" --version) || die "cannot run $1"
  check_version "$1" "${printed##* }"
}

server=()
client=()
out=
while [ $# -gt 0 ]; do
  [ $# -ge 2 ] || usage
  path=$(cd "$here" && realpath --canonicalize-missing -- "$2")
  case $1 in
    --binary)
      check_program "$path"
      "$path" node --help >/dev/null 2>&1 || die "$path cannot run a node; pass the server with --binary, and the client with --client"
      server=(--binary "$path")
      ;;
    --client)
      check_program "$path"
      client=(--binary "$path")
      ;;
    --out)
      [ ! -e "$path" ] || [ -z "$(ls -A "$path")" ] || die "$path is not empty; delete it, or pass another --out"
      out=$path
      ;;
    *) usage ;;
  esac
  shift 2
done
check_version sdk/python/pyproject.toml "$(sed -n 's/^version = "\(.*\)"$/\1/p' sdk/python/pyproject.toml)"
check_version sdk/typescript/package.json "$(sed -n 's/^  "version": "\(.*\)",$/\1/p' sdk/typescript/package.json)"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

scripts/deps.sh release >&2
# The libraries come first, because they take seconds and the programs take many minutes.
scripts/sdk.sh --pack "$work" >&2
scripts/package.sh "${server[@]}" --out "$work" >/dev/null
scripts/client.sh "${client[@]}" --out "$work" >/dev/null
install scripts/install.sh "$work"
(cd "$work" && sha256sum hearth* install.sh >SHA256SUMS)

if [ -z "$out" ]; then
  out=$PWD/target/release-files
  rm -rf "$out"
fi
mkdir -p "$out"
mv "$work"/* "$out"
printf '%s\n' "$out"/*
