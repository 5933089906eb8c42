#!/usr/bin/env bash
# Runs the named checks, or all of them with the quick ones first.
#
# usage: scripts/lint.sh [format] [shell] [recipes] [dependencies] [docs] [console] [scripts] [clippy] [rustdoc] [features] [examples]
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/bin:$PATH"
root=$PWD

lint_format() {
  cargo fmt --all --check
  rustfmt --edition 2024 --check crates/container-runtime/reaper/main.rs
  local manifest
  for manifest in cluster-tests/bench/pingora/Cargo.toml examples/*/Cargo.toml; do cargo fmt --check --manifest-path "$manifest"; done
}

lint_shell() {
  shellcheck scripts/*.sh scripts/{release,vm}/*.sh .ci/run deploy/deb/p*
}

# Advisories change without a commit and need the network: `make audit` checks them.
lint_dependencies() {
  cargo deny --log-level error check bans licenses sources
}

lint_recipes() {
  scripts/test-recipes.sh --check-list
  scripts/lint-pins.sh
}

lint_docs() {
  scripts/docs.sh
}

lint_console() {
  scripts/console.sh
}

lint_scripts() {
  scripts/lint-scripts.sh
}

lint_clippy() {
  cargo clippy --workspace --all-targets -- -D warnings
}

# With the examples, cargo chooses the same features as for clippy, and checks no dependency again.
lint_rustdoc() {
  RUSTDOCFLAGS='-D warnings' cargo doc --keep-going --workspace --no-deps --document-private-items --lib --examples
}

lint_features() {
  cargo clippy --package hearth --no-default-features -- -D warnings
}

lint_examples() {
  local manifest folder host
  # Named, as in scripts/examples.sh, so that procedural macros are not linked statically.
  host=$(rustc --print host-tuple)
  for manifest in examples/*/Cargo.toml; do
    folder=$(dirname "$manifest")
    (cd "$folder" && cargo clippy --quiet --release --target "$host" --target-dir "$root/target/examples" -- -D warnings)
    # Each folder stands alone, so the server is in several; it is one file all the same.
    [ ! -e "$folder/src/http.rs" ] || cmp examples/hello/src/http.rs "$folder/src/http.rs"
  done
}

all=(format shell recipes dependencies docs console scripts clippy rustdoc features examples)
if [ $# -eq 0 ]; then
  scripts/deps.sh build lint
  set -- "${all[@]}"
fi
for check; do
  [[ " ${all[*]} " == *" $check "* ]] || {
    echo "lint: there is no check '$check'; expected some of: ${all[*]}" >&2
    exit 64
  }
done
for check; do
  begun=$SECONDS
  "lint_$check"
  echo "lint: $check passed in $((SECONDS - begun)) s"
done
