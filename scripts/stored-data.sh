#!/usr/bin/env bash
# Writes the fixtures of one release to cluster-tests/tests/stored_data, with that release's own node. Later releases have to open
# them: see docs/internals/stored-data.md. Needs root, for the native runtime.
#
# usage: scripts/stored-data.sh COMMIT [BINARY]
#
# Without BINARY, the `hearth` of that commit is built in a worktree below target/.
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/.."
source scripts/dev-build.sh

release=${1:?usage: scripts/stored-data.sh COMMIT [BINARY]}
binary=${2:-}
if [ -z "$binary" ]; then
  scripts/deps.sh build test
  binary=$(scripts/old-binary.sh "$release")
fi
cargo build "${partial_build[@]}" --package cluster-tests --bin stored_data --bin workflow

code=$(mktemp -d)
trap 'rm -rf "$code"' EXIT
(
  cd "$code"
  umask 022
  # An image whose /busybox is empty, to keep the data small. The test puts that of its machine there.
  mkdir -p root/bin root/tmp
  install /dev/null root/busybox
  ln -s /busybox root/bin/sh
  printf image >root/greeting
  tar --create --file layer.tar --owner 0 --group 0 --directory root .
  printf '{"architecture":"%s","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "$(sha256sum layer.tar | cut -d ' ' -f 1)" >config.json
  echo '[{"Config":"config.json","RepoTags":["hearth-lambda-provided:al2023"],"Layers":["layer.tar"]}]' >manifest.json
  tar --create --file image.tar manifest.json config.json layer.tar

  cat >bootstrap <<'END'
#!/bin/sh
api=http://$AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime/invocation
while head=$(/busybox wget -q -S -O - "$api/next" 2>&1); do
  id=$(echo "$head" | /busybox sed -n 's/.*[Rr]equest-[Ii]d: *\([0-9a-zA-Z-]*\).*/\1/p')
  /busybox wget -q -O - --post-data "\"code, $(/busybox cat /opt/greeting)\"" "$api/$id/response"
done
END
  chmod +x bootstrap
  printf layer >greeting
  python3 -m zipfile --create code.zip bootstrap
  python3 -m zipfile --create layer.zip greeting
)
# In a network namespace of its own, the node changes no firewall of this machine and reaches no registry.
HEARTH_BIN=$binary unshare --net sh -c 'ip link set lo up && exec "$@"' sh \
  "${CARGO_TARGET_DIR:-target}/debug/stored_data" "$release" "$code" cluster-tests/tests/stored_data
du --bytes --all "cluster-tests/tests/stored_data/$release"
