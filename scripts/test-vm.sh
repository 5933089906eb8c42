#!/usr/bin/env bash
# Boots Debian 13 with systemd and cgroups v2 in an emulator, installs the package there, and runs scripts/vm/checks.sh.
# The machine has no network device. Its root file system is built once, and kept in target/vm.
#
# usage: scripts/test-vm.sh
#
#   HEARTH_BIN         the program to package, instead of a new debug build
#   HEARTH_VM_DIR      instead of target/vm
#   HEARTH_VM_TIMEOUT  how long the machine may run, instead of 70m
set -euo pipefail
binary=${HEARTH_BIN:+$(realpath "$HEARTH_BIN")}
dir=${HEARTH_VM_DIR:+$(realpath --canonicalize-missing "$HEARTH_VM_DIR")}
cd "$(dirname "$0")/.."
export PATH="$PATH:/usr/sbin:/sbin"
dir=${dir:-$PWD/target/vm}

die() {
  printf 'test-vm: %s\n' "$*" >&2
  exit 1
}

as_root() {
  if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo --preserve-env=DEBIAN_MIRROR "$@"; fi
}

[ "$(uname -m)" = x86_64 ] || die "this machine is $(uname -m), expected x86_64"
scripts/deps.sh build vm
if [ -z "$binary" ]; then
  cargo build --workspace --bin hearth
  binary=${CARGO_TARGET_DIR:-target}/debug/hearth
fi
mkdir -p "$dir"
as_root scripts/vm/root.sh "$dir/root"

run=$dir/run
rm -rf "$run"
mkdir -p "$run/files"
echo "test-vm: packaging $binary"
install --strip "$binary" "$run/hearth"
scripts/package.sh --binary "$run/hearth" --out "$run/package" >/dev/null
mv "$run"/package/*.deb "$run/files/hearth.deb"
rm -r "$run/hearth" "$run/package"
cp scripts/vm/checks.sh "$run/files"

echo "test-vm: booting; the console is in $run/console.log"
touch "$run"/{console,checks}.log
# Prints the checks as they end.
tail --follow --lines +1 --pid $$ "$run/checks.log" &
as_root unshare --mount scripts/vm/boot.sh "$dir/root" "$run" "${HEARTH_VM_TIMEOUT:-70m}" \
  || die "the machine failed or timed out; see $run/console.log"
grep --quiet '^all checks passed' "$run/checks.log" || die "not all checks passed; see $run/checks.log and $run/console.log"
