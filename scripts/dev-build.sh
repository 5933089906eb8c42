# Settings that the demo and the test scripts share, so that each reuses what the others have compiled. Source this file in the
# project's root. With CLIPPY=1, clippy compiles our crates, which lints them without a second pass.
# shellcheck shell=bash disable=SC2034

export PATH="$PWD/target/tools/bin:$PATH:/usr/local/sbin:/usr/sbin:/sbin"
# Incremental compilation slows down a first build. Set CARGO_INCREMENTAL=1 if you edit the code between runs.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

with_clippy=(--config "build.rustc-workspace-wrapper='$PWD/scripts/clippy-rustc.sh'")

# Arguments for building only some packages, with the same features as in the full suite.
partial_build=(--package workspace-hack --features workspace-hack/test-util)
[ "${CLIPPY:-}" != 1 ] || partial_build+=("${with_clippy[@]}")

# What `make test` runs: the unit tests of the core crates, and three modules of tests with real nodes.
core_crates=(protocol config store http1 cluster actors catalog releases queue background workflows)
quick_cluster_tests='^(routing|membership|node_loss)::'
quick_tests="(kind(lib) & package(/^($(IFS='|' && echo "${core_crates[*]}"))\$/) & not test(/^system::/))
  | (binary_id(cluster-tests::cluster) & test(/$quick_cluster_tests/))"

# Builds target/debug/hearth without Docker, plugins, webhooks and cloud providers, whose libraries take minutes to compile.
build_small_node() {
  cargo build "${partial_build[@]}" --package hearth --no-default-features --bin hearth
}
