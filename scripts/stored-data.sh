#!/usr/bin/env bash
# Makes cluster-tests/tests/stored_data anew: what a node of the first release stores, and what it answers of it. Later releases
# have to open that: see cluster-tests/tests/stored_data.rs. The release is built in a worktree below target/.
#
# usage: scripts/stored-data.sh
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/bin:$PATH"

release=1abd78f86f5abf631485e8a75deda2e925d45d13
old=$PWD/target/stored-data

scripts/deps.sh build test
[ -e "$old/.git" ] || git worktree add --quiet --force --detach "$old" "$release"
git -C "$old" checkout --quiet --detach "$release"
(cd "$old" && CARGO_TARGET_DIR=$old/target cargo build --workspace --bin hearth)
cargo build --workspace --bin stored_data
HEARTH_BIN=$old/target/debug/hearth "${CARGO_TARGET_DIR:-target}/debug/stored_data"
du --bytes --all cluster-tests/tests/stored_data
