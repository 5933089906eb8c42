#!/usr/bin/env bash
# Upgrades three nodes of an earlier commit one by one, under load behind haproxy. Fails if a request fails, an event is lost,
# a deploy, job or workflow fails, a group loses its order, a volume loses its data, or the cluster version rises too early. Needs root.
#
# usage: [OLD_BINARY=FILE] [HEARTH_BIN=FILE] scripts/test-upgrade.sh COMMIT
#
# OLD_BINARY is used instead of a build of COMMIT. With HEARTH_BIN, the nodes are upgraded to that file instead of this checkout.
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true

commit=${1:?usage: [OLD_BINARY=FILE] [HEARTH_BIN=FILE] scripts/test-upgrade.sh COMMIT}
for name in OLD_BINARY HEARTH_BIN; do
  file=${!name:-}
  if [ -z "$file" ]; then
    unset "$name"
  elif [ -f "$file" ] && [ -x "$file" ]; then
    export "$name=$(realpath -- "$file")"
  else
    echo "test-upgrade: $name is '$file', expected an executable file" >&2
    exit 64
  fi
done
cd "$(dirname "$0")/.."
source scripts/dev-build.sh

old=${OLD_BINARY:-$(scripts/old-binary.sh "$commit")}
scripts/deps.sh build test upgrade
# The build of `make check` and `make test-system`. With fewer targets cargo chooses other features, and compiles a hundred crates again.
cargo build "${with_clippy[@]}" --workspace --bins --tests --examples
scripts/with-engine.sh "${CARGO_TARGET_DIR:-target}/debug/upgrade" "$old"
