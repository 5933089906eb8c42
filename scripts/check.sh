#!/usr/bin/env bash
# Format, lints, and every test that needs no root, container engine or browser. Tests start the etcd and the nodes that they need.
#
# usage: scripts/check.sh [NEXTEST ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/bin:$PATH:/usr/local/sbin:/usr/sbin:/sbin"

scripts/deps.sh build check
scripts/lint.sh format shell clippy
# The programs are built with the tests, which run them.
cargo build --workspace --bins --tests
scripts/examples.sh
cargo nextest run --workspace --profile check "$@"
