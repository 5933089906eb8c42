#!/usr/bin/env bash
# Builds with optimisation, then measures Hearth beside other proxies and the container engine, in one run; see
# cluster-tests/bench.
#
# usage: scripts/bench.sh [ARGUMENT OF THE BENCH...]
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/.."

scripts/deps.sh build test bench
# Before the engine starts, since its network namespace has no way to a package registry.
scripts/clients.sh
mkdir -p target/bullmq
cp cluster-tests/bench/jobs/{package.json,package-lock.json,.npmrc} target/bullmq
npm ci --prefix target/bullmq --prefer-offline --ignore-scripts --loglevel=error
cargo build --release --workspace --bins --examples
# A package outside the workspace. The benchmark looks for it in this directory.
cargo build --release --locked --manifest-path cluster-tests/bench/pingora/Cargo.toml --target-dir target/pingora
scripts/with-engine.sh "${CARGO_TARGET_DIR:-target}/release/bench" "$@"
