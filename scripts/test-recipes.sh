#!/usr/bin/env bash
# Runs each recipe of the Makefile that no other check runs, and each build that the docs describe. Long ones run in a short form.
# Prints the exit status of each, and keeps their output in target/recipes. Needs root or sudo.
#
# usage: scripts/test-recipes.sh [--check-list | NAME...]      --check-list: only fails if a recipe is in none of the lists below
set -euo pipefail
cd "$(dirname "$0")/.."
# The ARGS of the make that started this script are not for the recipes.
unset ARGS MAKEFLAGS
# As in scripts/test-system.sh, so that its build is used.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
out=$PWD/target/recipes

all=(help deps shellcheck docs examples images lint tutorial check build client install bench chaos package release image pgo fuzz test-upgrade)
# By .ci/run, and by `make test-all`.
run_elsewhere=(demo test test-system test-all test-new-etcd test-vm test-recipes)
# It depends on the day's advisories.
exempt=(audit)

die() {
  printf 'test-recipes: %s\n' "$*" >&2
  exit 1
}

# on_engine COMMANDS: runs them with a container engine of their own.
on_engine() {
  scripts/with-engine.sh bash -ec "export DOCKER_HOST=\$HEARTH_TEST_DOCKER; $1"
}

run() {
  local program
  case $1 in
    images) on_engine 'docker rmi hearth-example-hello; make images; docker image inspect hearth-example-hello' ;;
    # It leaves the demo's small binary in target/debug, and `check` then restores the complete one.
    tutorial) CLIPPY=1 scripts/test-tutorial.sh ;;
    check) make check ARGS=architecture:: ;;
    build)
      make build
      "${CARGO_TARGET_DIR:-target}/release/hearth" --version
      ;;
    install)
      cargo install --locked --path node --root "$out/install"
      "$out/install/bin/hearth" --version
      ;;
    # A row for each program that the benchmark builds.
    bench) make bench ARGS='--only warm_c64_rps,warm_pingora_c64_rps,enqueue_embedded_c1_p50,retention_embedded_key_ms --rounds 3 --seconds 0.3 --size 1' ;;
    chaos) make chaos ARGS='--release --minutes 1' ;;
    package)
      program=$(scripts/static-binary.sh --dev)
      make package ARGS="--binary $program --out $out/package"
      ;;
    # Builds the real client, and installs each file as a user would.
    release)
      program=$(scripts/static-binary.sh --dev)
      rm -rf "$out/release"
      make release ARGS="--binary $program --out $out/release"
      scripts/release/check.sh "$out/release"
      ;;
    # Both commands of the Dockerfile and its last stage. Its base image would need a public registry.
    image)
      program=$(scripts/static-binary.sh --profile dev)
      on_engine "make image ARGS='--program $program'; docker run --rm hearth:latest --version"
      ;;
    # The recipe builds twice with full optimisation. This only links a small static program as its first build does.
    pgo)
      RUSTFLAGS='-C target-feature=+crt-static' RUSTC_WRAPPER=$PWD/scripts/pgo-rustc.sh cargo test --no-run --package test-servers --lib \
        --target "$(rustc --print host-tuple)" --target-dir "$out/pgo"
      ;;
    fuzz) make fuzz ARGS='--seconds 3' ;;
    *) make "$1" ;;
  esac
}

while read -r recipe; do
  [[ " ${all[*]} ${run_elsewhere[*]} ${exempt[*]} " == *" $recipe "* ]] || die "nothing runs 'make $recipe': add it to $0"
done < <(sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)
[ "${1:-}" != --check-list ] || exit 0
[ $# -gt 0 ] || set -- "${all[@]}"
for name; do
  [[ " ${all[*]} " == *" $name "* ]] || die "there is no check '$name'; expected some of: ${all[*]}"
done

mkdir -p "$out"
failed=()
for name; do
  begun=$SECONDS
  # In a condition, the subshell would go on after a failed command.
  set +e
  (set -e && run "$name") >"$out/$name.log" 2>&1
  status=$?
  set -e
  echo "test-recipes: $name: exit $status after $((SECONDS - begun)) s"
  if [ "$status" -ne 0 ]; then
    tail -n 20 "$out/$name.log"
    failed+=("$name")
  fi
done
[ ${#failed[@]} -eq 0 ] || die "failed: ${failed[*]}"
