#!/usr/bin/env bash
# Format, lints, and every test that needs no root, container engine or browser. Tests start the etcd and the nodes that they need.
#
# usage: scripts/check.sh [NEXTEST ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/dev-build.sh

scripts/deps.sh build check
scripts/lint.sh format shell
# The programs are built with the tests, which run them.
cargo build "${with_clippy[@]}" --workspace --bins --tests --examples
scripts/examples.sh
cargo nextest run "${with_clippy[@]}" --workspace --profile check "$@"
