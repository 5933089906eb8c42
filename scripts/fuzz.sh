#!/usr/bin/env bash
# Runs the fuzz targets of cluster-tests/fuzz, one after the other, and fails if one finds a bug. Corpus and log are kept in
# target/fuzz/TARGET, and inputs that failed in target/fuzz/artifacts.
#
# usage: scripts/fuzz.sh [--seconds N] [TARGET...]      without either: five minutes each, and all targets
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/bin:$PATH"
out=$PWD/target/fuzz

die() {
  printf 'fuzz: %s\n' "$*" >&2
  exit 1
}

seconds=300
if [ "${1:-}" = --seconds ]; then
  seconds=${2:-}
  [[ $seconds =~ ^[1-9][0-9]*$ ]] || die "--seconds is '$seconds', expected a positive number"
  shift 2
fi
mapfile -t known < <(basename -s .rs cluster-tests/fuzz/targets/*.rs | tr _ -)
targets=("${@:-${known[@]}}")
for target in "${targets[@]}"; do
  [[ " ${known[*]} " == *" $target "* ]] || die "no target '$target'; the targets are ${known[*]}"
done

# The targets that use files change their root directory, which an ordinary user may do in a user namespace.
as_root=()
if [ "$(id -u)" -ne 0 ] && [[ " ${targets[*]} " =~ \ (compose|layer|zip-archive)\  ]]; then
  as_root=(unshare --map-root-user)
  "${as_root[@]}" true || die 'the targets compose, layer and zip-archive need root or a user namespace;' \
    'on Ubuntu: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0'
fi

scripts/deps.sh build
command -v c++ >/dev/null || die 'libFuzzer needs a C++ compiler: install g++'
cargo fuzz --version >/dev/null 2>&1 || scripts/cargo-tool.sh cargo-fuzz

# No sanitizer: it needs nightly Rust, and our code forbids unsafe. No `cfg(fuzzing)`: libraries then skip checks that the node has.
host=$(rustc --print host-tuple)
(cd cluster-tests/fuzz && cargo fuzz build --fuzz-dir . --dev --sanitizer none --no-cfg-fuzzing --features libfuzzer \
  --target "$host" --target-dir "$out/build")

# Unpacking is several times faster in memory.
scratch=$(mktemp -d -p /dev/shm 2>/dev/null || mktemp -d)
trap 'chmod -R u+rwX "$scratch"; rm -rf "$scratch"' EXIT
TIMEFORMAT='processor seconds: %0U user, %0S system'
failed=()
for target in "${targets[@]}"; do
  dir=$out/$target
  mkdir -p "$dir/corpus" "$out/artifacts"
  echo "fuzz: $target for $seconds s, log in $dir/log"
  if time FUZZ_DIR=$dir TMPDIR=$scratch "${as_root[@]}" "$out/build/$host/debug/$target" "$dir/corpus" -dict="$dir/dictionary" \
    -artifact_prefix="$out/artifacts/$target-" -max_total_time="$seconds" -max_len=8192 -timeout=30 -entropic_scale_per_exec_time=1 \
    >"$dir/log" 2>&1; then
    grep -a '^#[0-9]*.DONE' "$dir/log"
  else
    grep -av '^#' "$dir/log" | tail -n 40 | cut -c 1-300
    failed+=("$target")
  fi
done
[ ${#failed[@]} -eq 0 ] || die "failed: ${failed[*]}; to repeat an input, pass its file to $out/build/$host/debug/TARGET"
