#!/usr/bin/env bash
# Runs the quick tests of one test binary. `make test` gives this script to `cargo test` as its runner if nextest is missing.
#
# Like nextest, it starts a process for each test. As threads of one process, tests would share the metrics recorder and the limit of
# open files, and one test's child process would briefly hold the sockets and file locks of the others.
#
# usage: scripts/quick-runner.sh RESULTS BINARY [FILTER...]      appends a line for each test to the file RESULTS
set -euo pipefail
# shellcheck source=scripts/dev-build.sh
source "$(dirname "$0")/dev-build.sh"

export results=$1 binary=$2
shift 2

run_test() {
  local output result=ok
  # In a file, because a pipe would stay open for as long as a process that the test has left behind.
  output=$(mktemp)
  timeout --verbose --kill-after 10s 4m "$binary" --exact "$1" >"$output" 2>&1 || result=FAILED
  [ "$result" = ok ] || cat "$output"
  rm "$output"
  echo "$result $CARGO_PKG_NAME $1" >>"$results"
  echo "test $1 ... $result"
  [ "$result" = ok ]
}
export -f run_test

case $CARGO_PKG_NAME/${binary##*/} in
  cluster-tests/cluster-*) wanted=$quick_cluster_tests ;;
  cluster-tests/*) exit 0 ;;
  *) wanted=. ;;
esac

# Four at once, as in .config/nextest.toml.
# shellcheck disable=SC2016
"$binary" --list --format terse "$@" | sed -n 's/: test$//p' \
  | awk -v wanted="$wanted" '$0 ~ wanted && !/^system::|(^|::)(long|repeat)_/' \
  | xargs --no-run-if-empty --max-procs 4 --max-args 1 bash -c 'run_test "$0"'
