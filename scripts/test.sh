#!/usr/bin/env bash
# The quick tests: unit tests of the core crates, and tests of routing, membership and node loss on real three-node clusters.
# They need no root, container engine or browser, and start their own etcd. If nextest is missing, `cargo test` runs them.
#
# usage: scripts/test.sh [FILTER...]      with nextest installed, also its other arguments
set -euo pipefail
cd "$(dirname "$0")/.."
# The long tests are part of the full suite.
[ "${1:-}" != --all ] || exec scripts/test-system.sh "$@"
source scripts/dev-build.sh

scripts/deps.sh build quick
scripts/examples.sh hello sleep wordcount &
build_small_node
wait $!

targets=("${partial_build[@]}" "${core_crates[@]/#/--package=}" --package cluster-tests --lib --test cluster)

run_with_cargo_test() {
  local results=$PWD/target/quick-results.txt status=0
  : >"$results"
  cargo test "${targets[@]}" --no-fail-fast \
    --config "target.'cfg(unix)'.runner=['$PWD/scripts/quick-runner.sh', '$results']" -- "$@" || status=$?
  printf '\n%d tests passed, %d failed\n' "$(grep -c '^ok ' "$results")" "$(grep -c '^FAILED ' "$results")"
  grep '^FAILED ' "$results" || true
  # As with nextest, a filter that matches no test is an error.
  [ -s "$results" ] || return 1
  return "$status"
}

status=0
if cargo nextest --version >/dev/null 2>&1; then
  cargo nextest run "${targets[@]}" --filterset "$quick_tests" "$@" || status=$?
else
  run_with_cargo_test "$@" || status=$?
fi

cat <<TEXT

These were the quick tests: routing, membership and node loss on real clusters, and the unit tests of
${core_crates[*]}. To run what they leave out:

  make check         the other crates, the HTTP APIs, the CLI, more cluster tests, and clippy (no root)
  make test-system   all of that, plus containers, real clients and the console (needs root or sudo)
  make lint          all static checks
TEXT
exit "$status"
