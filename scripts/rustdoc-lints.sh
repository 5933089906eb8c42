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
# In a shared directory, rustdoc would write the search index of all crates again for each one.
pages=$(mktemp -d)
trap 'rm -rf "$pages"' EXIT
rustdoc "${kept[@]}" --document-private-items --deny warnings --out-dir "$pages"
