#!/usr/bin/env bash
# Runs a command beside a container engine of its own that has the images of the examples: in the engine's network namespace,
# with HEARTH_TEST_DOCKER naming its socket. The engine and all its containers are gone afterwards, also after a Ctrl-C.
#
# usage: scripts/with-engine.sh CMD...
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/.."
export HEARTH_WORK=$PWD/target/test-services

mkdir -p "$HEARTH_WORK"
exec 9>"$HEARTH_WORK/lock"
flock --nonblock 9 || {
  echo "with-engine: another run in this directory has the engine; wait for it to end" >&2
  exit 1
}

stop() {
  # The daemons must not keep the lock, nor may a second Ctrl-C keep them.
  trap '' INT TERM
  cd "$HEARTH_WORK/../.."
  scripts/engine.sh remove 9>&-
  # The namespace was entered as root; what was written there is the caller's all the same. The caller may be compiling meanwhile.
  [ "$(id -u)" -eq 0 ] \
    || sudo find target -ignore_readdir_race ! -uid "$(id -u)" -exec chown --no-dereference "$(id -u):$(id -g)" {} +
}
trap stop EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# What a run that was killed may have left.
scripts/engine.sh remove 9>&-
variables=$(scripts/engine.sh start 9>&-)
eval "$variables"
scripts/images.sh --docker-host "$HEARTH_TEST_DOCKER"
# Only the suite and the benchmark install the clients, and need these images.
[ ! -e target/clients/locked ] || scripts/lambda-images.sh --docker-host "$HEARTH_TEST_DOCKER"
cd "$OLDPWD"
"$HEARTH_WORK/../../scripts/engine.sh" exec "$@" 9>&-
