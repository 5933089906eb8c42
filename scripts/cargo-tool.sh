#!/usr/bin/env bash
# Installs the pinned version of a cargo subcommand into target/tools/bin. Uses conda-forge's build if micromamba can install one,
# and builds it from source otherwise.
#
# usage: scripts/cargo-tool.sh CRATE [ARGUMENT OF cargo install...]
set -euo pipefail
cd "$(dirname "$0")/.."

crate=${1:?usage: scripts/cargo-tool.sh CRATE [ARGUMENT...]}
version=$(scripts/tool-version.sh "$crate")
tools=$PWD/target/tools
mkdir -p "$tools/bin"

if scripts/conda-tools.sh "tools/$crate" "$crate" >/dev/null 2>&1; then
  ln --symbolic --force "../$crate/bin/$crate" "$tools/bin/$crate"
  exit
fi

echo "deps: building $crate $version into target/tools (once, some minutes)"
# Without optimisation it builds in half the time, and is fast enough.
cargo install "$@" --version "=$version" --locked --debug --root "$tools" --target-dir "$tools/build"
rm -rf "$tools/build"
