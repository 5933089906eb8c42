#!/usr/bin/env bash
# Builds the static binary with profile-guided optimisation, and prints its path: an instrumented node serves the calls of the
# benchmark, and the compiler lays out the code for what it ran. A copy with symbols stays in target/pgo/final.
#
# usage: scripts/pgo.sh      LLVM_PROFDATA names llvm-profdata, unless it is rustup's or on PATH
set -euo pipefail
cd "$(dirname "$0")/.."

# What the profile misses is optimised for size, so the training has each way in which calls are frequent.
rows=main_nginx_c64_rps,main_nginx_paced_p50
rows+=,warm_c1_added,warm_c64_rps,forward_c1_added,forward_c64_rps,http_event_c1_added,http_event_c64_rps
rows+=,warm_100k_c1_added,forward_100k_c1_added,http_event_100k_c1_added
rows+=,warm_token_c64_rps,http_event_token_c64_rps,warm_ratelimit_c64_rps,two_threads_cpu
rows+=,domain_c64_rps,tls_added,lambda_contract_added,emit_fanout10_rps
rows+=,raw_c64_rps,domain_https_c64_rps,domain_100k_c64_rps,domain_gzip_c64_rps,domain_100m_c2_rps,domain_handshake_c16_rps,warm_100k_c64_rps

triple=$(rustc --version --verbose | sed -n 's/^host: //p')
llvm=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
PATH=$(rustc --print sysroot)/lib/rustlib/$triple/bin:$PATH
profdata=${LLVM_PROFDATA:-llvm-profdata}
[[ $("$profdata" --version 2>&1) == *"version $llvm."* ]] || {
  echo "pgo: expected llvm-profdata of LLVM $llvm at '$profdata'; run 'rustup component add llvm-tools', or set LLVM_PROFDATA" >&2
  exit 1
}

work=$PWD/target/pgo
source scripts/static-flags.sh
# Both builds must give their functions the same symbols, so cargo gets the same profile and features for them.
build=(cargo build --profile dist --workspace --target "$triple" --bin hearth)

# Standard output is for the path alone.
{
  # Of the other proxies, the training needs only nginx, which is in the group test.
  scripts/deps.sh build test
  RUSTFLAGS=$static_flags RUSTC_WRAPPER=$PWD/scripts/pgo-rustc.sh "${build[@]}" --bin bench --target-dir "$work/training"
  rm -rf "$work/profiles" "$work/unused-profiles" "$work/final/$triple"
  programs=$work/training/$triple/dist
  scripts/with-engine.sh env HEARTH_BIN="$programs/hearth" LLVM_PROFILE_FILE="$work/profiles/%m.profraw" \
    "$programs/bench" --only "$rows" --rounds 3 --seconds 0.3 >"$work/training.log"
  "$profdata" merge --failure-mode=all --output "$work/hearth.profdata" "$work/profiles"
  # Functions that inline code of the crates which scripts/pgo-rustc.sh skips match no profile, as expected.
  RUSTFLAGS="$static_flags -C profile-use=$work/hearth.profdata -C llvm-args=-no-pgo-warn-mismatch" \
    "${build[@]}" --target-dir "$work/final"
} >&2

install --strip "$work/final/$triple/dist/hearth" "$work/hearth"
echo "$work/hearth"
