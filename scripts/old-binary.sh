#!/usr/bin/env bash
# Builds the `hearth` of an earlier commit in a worktree below target/, and prints its path. The next call replaces it.
#
# usage: scripts/old-binary.sh COMMIT
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/bin:$PATH"

name=${1:?usage: scripts/old-binary.sh COMMIT}
commit=$(git rev-parse --quiet --verify --end-of-options "$name^{commit}") || {
  echo "old-binary: '$name' is not a commit of this repository; a shallow clone needs 'git fetch --unshallow'" >&2
  exit 64
}
old=$PWD/target/old-binary
scripts/deps.sh build >&2
[ -e "$old/.git" ] || git worktree add --quiet --force --detach "$old" "$commit"
git -C "$old" checkout --quiet --force --detach "$commit"
(cd "$old" && CARGO_TARGET_DIR=$old/target cargo build --workspace --bin hearth)
echo "$old/target/debug/hearth"
