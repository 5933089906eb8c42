#!/usr/bin/env bash
# The quick tests: unit tests of the core crates, and tests of routing, membership and node loss on real three-node clusters.
# They need no root, container engine or browser, and start their own etcd.
#
# usage: scripts/test.sh [NEXTEST ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/.."
# The long tests are part of the full suite.
[ "${1:-}" != --all ] || exec scripts/test-system.sh "$@"
source scripts/dev-build.sh

scripts/deps.sh build quick
scripts/examples.sh hello sleep wordcount &
build_small_node
wait $!

status=0
cargo nextest run "${partial_build[@]}" "${core_crates[@]/#/--package=}" --package cluster-tests --lib --test cluster \
  --filterset "$quick_tests" "$@" || status=$?

cat <<TEXT

These were the quick tests: routing, membership and node loss on real clusters, and the unit tests of
${core_crates[*]}. To run what they leave out:

  make check         the other crates, the HTTP APIs, the CLI, more cluster tests, and clippy (no root)
  make test-system   all of that, plus containers, real clients and the console (needs root or sudo)
  make lint          all static checks
TEXT
exit "$status"
