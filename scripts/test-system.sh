#!/usr/bin/env bash
# The whole suite: installs what it needs, checks format and lints, builds, starts a container engine of its own, and tests.
# Tests start the etcd and the nodes that they need. At the end, it lists the slowest tests.
#
# usage: scripts/test-system.sh [--all | --rest] [NEXTEST ARGUMENT...]
#   --all    also runs the tests named long_… and repeat_…
#   --rest   skips the tests that `make test` runs
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/.."
source scripts/dev-build.sh

profile=${NEXTEST_PROFILE:-default}
groups=(test)
if [ "${1:-}" = --all ]; then
  profile=all
  groups+=(compose dashboards)
  # Outages last as long as they would, not just longer than the timeout that they test.
  export HEARTH_TEST_FULL=1
  shift
elif [ "${1:-}" = --rest ]; then
  set -- --filterset "not ($quick_tests)" "${@:2}"
fi

refuse() {
  printf 'test-system: %s\n' "$1" "The suite runs containers. 'make test' and 'make check' need no root." >&2
  exit 1
}

as_root=()
if [ "$(id -u)" -ne 0 ]; then
  as_root=(sudo)
  sudo --non-interactive true 2>/dev/null || { [ -t 0 ] && sudo --validate 2>/dev/null; } || refuse 'This user is not root, and cannot use sudo.'
fi
"${as_root[@]}" unshare --net --mount true 2>/dev/null || refuse 'Root cannot create namespaces here, as in a container without --privileged.'

scripts/deps.sh build

# All is installed before the engine starts, since its network namespace has no way to a package registry. Much of the
# installation waits for downloads or uses one core, so the build runs beside it.
cargo build "${with_clippy[@]}" --workspace --bins --tests --examples &
build=$!
trap 'kill "$build" 2>/dev/null || true' EXIT
scripts/deps.sh "${groups[@]}"
scripts/lint.sh format shell recipes console scripts
# nextest reads the manifests of all crates, also of those that only other features need.
cargo fetch --quiet --locked
scripts/plugins.sh
scripts/clients.sh
scripts/database-images.sh --redis
scripts/examples.sh
[ "$profile" != all ] || scripts/database-images.sh
# With Go's own packages in the cache, the tests of Go functions compile only the function.
[ "$profile" != all ] || GOCACHE=$PWD/target/clients/go-cache CGO_ENABLED=0 target/clients/venv/bin/go build net/http
[ "$profile" != all ] || target/clients/venv/bin/pip download --quiet --disable-pip-version-check --require-hashes \
  --requirement cluster-tests/clients/shop-requirements.txt --dest target/clients/shop-wheels
# Without these only their own tests fail, and say why.
[ "$profile" != all ] || scripts/opentofu.sh || true
[ "$profile" != all ] || scripts/workflow-clients.sh || true
wait "$build"
trap - EXIT

junit=target/nextest/$profile/junit.xml
rm -f "$junit"
status=0
scripts/with-engine.sh cargo nextest run "${with_clippy[@]}" --workspace --profile "$profile" "$@" || status=$?
[ ! -s "$junit" ] || scripts/slowest-tests.py "$junit"
exit "$status"
