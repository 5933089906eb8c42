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
  release)
    profile=dist folder=dist
    # The level of the program is also that of link-time optimisation. Its library only starts the node, and is to be small.
    options=(--config 'profile.dist.package.hearth.opt-level="s"' -- -C opt-level=3)
    ;;
  dev) folder=debug options=() ;;
  *) usage ;;
esac

# Standard output is for the path alone.
scripts/deps.sh build >&2
target=${CARGO_TARGET_DIR:-target}
triple=$(rustc --version --verbose | sed -n 's/^host: //p')
source scripts/static-flags.sh
# With the target named, build scripts and macros of dependencies are left out of the static link.
RUSTFLAGS=$static_flags cargo rustc --locked --package hearth --bin hearth --profile "$profile" --target "$triple" \
  --target-dir "$target/static" "${options[@]}" >&2

install --strip "$target/static/$triple/$folder/hearth" "$target/static/hearth"
realpath "$target/static/hearth"
