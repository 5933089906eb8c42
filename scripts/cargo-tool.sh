#!/usr/bin/env bash
# Installs a subcommand of cargo into target/tools/bin: conda-forge's build where micromamba is there, else one from its sources.
#
# usage: scripts/cargo-tool.sh CRATE [ARGUMENT OF cargo install...]
set -euo pipefail
cd "$(dirname "$0")/.."

crate=${1:?usage: scripts/cargo-tool.sh CRATE [ARGUMENT...]}
tools=$PWD/target/tools
mkdir -p "$tools/bin"

if command -v micromamba >/dev/null \
  && micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$tools/$crate" "$crate" >/dev/null 2>&1; then
  ln --symbolic --force "../$crate/bin/$crate" "$tools/bin/$crate"
  exit
fi

echo "deps: building $crate into target/tools (once, some minutes)"
# Without optimisation it builds in half the time, and is fast enough.
cargo install "$@" --locked --debug --root "$tools" --target-dir "$tools/build"
rm -rf "$tools/build"
