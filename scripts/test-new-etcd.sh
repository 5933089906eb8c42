#!/usr/bin/env bash
# Runs the tests of the store and of the queue on the etcd of Debian unstable. It is unpacked into target/tools/etcd, and the
# system's packages and their lists stay as they are.
#
# usage: scripts/test-new-etcd.sh [--fetch-only]
set -euo pipefail
cd "$(dirname "$0")/.."

keyring=/usr/share/keyrings/debian-archive-keyring.gpg
if [ ! -e "$keyring" ]; then
  echo "test-new-etcd: $keyring is missing: install debian-archive-keyring" >&2
  exit 1
fi

dir=$PWD/target/tools/etcd
rm -rf "$dir"
mkdir -p "$dir"/apt/{lists/partial,sources.list.d}
echo "deb [signed-by=$keyring] http://deb.debian.org/debian unstable main" >"$dir/apt/sources.list"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$dir/apt/sources.list" -o "Dir::Etc::SourceParts=$dir/apt/sources.list.d"
  -o "Dir::State::Lists=$dir/apt/lists" -o "Dir::Cache=$dir/apt" -o Acquire::Languages=none)
"${apt[@]}" update
(cd "$dir/apt" && "${apt[@]}" download etcd-server/unstable etcd-client/unstable)
for package in "$dir"/apt/*.deb; do dpkg --extract "$package" "$dir"; done
rm -rf "$dir/apt"

source scripts/dev-build.sh
export PATH="$dir/usr/bin:$PATH"
etcd --version
[ "${1:-}" != --fetch-only ] || exit 0
scripts/deps.sh build test
# With the compiler of scripts/test-system.sh, so that its build is used.
cargo nextest run "${with_clippy[@]}" \
  --workspace --profile all -E 'binary_id(store::etcd) | (package(queue) & test(/^etcd::|a_queue_in_etcd/))'
