#!/usr/bin/env bash
# Format, lints, and every test that needs no root, container engine or browser. Tests start the etcd and the nodes that they need.
#
# usage: scripts/check.sh [NEXTEST ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/bin:$PATH:/usr/local/sbin:/usr/sbin:/sbin"

scripts/deps.sh build check
scripts/lint.sh format shell
# As in scripts/test.sh, one pass lints and builds.
linted=(--config "build.rustc-workspace-wrapper='$PWD/scripts/clippy-rustc.sh'")
# The programs are built with the tests, which run them.
cargo build "${linted[@]}" --workspace --bins --tests --examples
scripts/examples.sh
cargo nextest run "${linted[@]}" --workspace --profile check "$@"
