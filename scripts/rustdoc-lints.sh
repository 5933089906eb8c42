#!/usr/bin/env bash
# Runs rustdoc's lints on one crate in place of its doctests. For those, cargo passes the libraries that the suite has built;
# `cargo doc` would check every dependency again, which takes three minutes on two cores.
#
# usage: RUSTDOC=$PWD/scripts/rustdoc-lints.sh cargo test --doc
set -euo pipefail

kept=()
while [ $# -gt 0 ]; do
  case $1 in
    --test) ;;
    --test-args | --test-run-directory) shift ;;
    *) kept+=("$1") ;;
  esac
  shift
done
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
# Emitting only the list of dependencies runs every lint, but renders no page.
rustdoc "${kept[@]}" --document-private-items --deny warnings --emit dep-info --out-dir "$out"
