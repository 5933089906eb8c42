#!/usr/bin/env bash
# Runs rustc for the instrumented build of scripts/pgo.sh, and leaves out work that changes no profile: link-time optimisation, and
# any optimisation of large crates that calls do not run. Those get no profile, and are optimised as usual in the final build.
#
# usage: RUSTC_WRAPPER=scripts/pgo-rustc.sh cargo build --profile dist --target TRIPLE
set -euo pipefail

# Build scripts and macros.
[[ " $* " == *' --target '* ]] || exec "$@"

# Processes that the node starts do not inherit LLVM_PROFILE_FILE. Without a directory, they write their profiles into the checkout.
unused_profiles=$(realpath --canonicalize-missing "$(dirname "$0")/../target/pgo/unused-profiles")

case ${CARGO_CRATE_NAME:-} in
  cranelift* | wasm* | pulley* | regalloc2 | gimli | object | aws_* | bollard* | oci_* | async_nats | etcd_client | tonic* | \
    redb | clap* | regex* | aho_corasick | toml* | figment | *saphyr* | jiff* | utoipa* | opentelemetry* | reqwest | x509_parser | \
    zip | zlib_rs | tar | ignore | globset | tabled | cli | packages | queue | cluster_tests | \
    benchmark)
    flags=(-C opt-level=0 -C debug-assertions=off)
    ;;
  # rustc keeps the unused functions of an instrumented program, and some of those in nix need symbols that a static C library lacks.
  *) flags=(-C "profile-generate=$unused_profiles" -C 'link-arg=-Wl,--gc-sections') ;;
esac
exec "$@" -C lto=off -C linker-plugin-lto=no -C embed-bitcode=no "${flags[@]}"
