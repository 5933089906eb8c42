#!/usr/bin/env bash
# Builds hearth as one static file without symbols, and prints its path.
#
# usage: scripts/static-binary.sh [--profile release|dev | --dev]      release: with full optimisation; dev: without any
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
  echo "usage: scripts/static-binary.sh [--profile release|dev | --dev]" >&2
  exit 64
}

profile=release
while [ $# -gt 0 ]; do
  case $1 in
    --dev) profile=dev ;;
    --profile)
      [ $# -ge 2 ] || usage
      profile=$2
      shift
      ;;
    *) usage ;;
  esac
  shift
done
case $profile in
  release) profile=dist folder=dist ;;
  dev) folder=debug ;;
  *) usage ;;
esac

# Standard output is for the path alone.
scripts/deps.sh build >&2
target=${CARGO_TARGET_DIR:-target}
triple=$(rustc --version --verbose | sed -n 's/^host: //p')
# With the target named, build scripts and macros of dependencies are left out of the static link.
RUSTFLAGS='-C target-feature=+crt-static' \
  cargo build --locked --package hearth --profile "$profile" --target "$triple" --target-dir "$target/static" >&2

install --strip "$target/static/$triple/$folder/hearth" "$target/static/hearth"
realpath "$target/static/hearth"
