#!/usr/bin/env bash
# Verifies the checksums of a release, installs its programs and libraries into a temporary directory, and runs them.
#
# usage: scripts/release/check.sh DIR
set -euo pipefail

release=$(realpath "${1:?usage: scripts/release/check.sh DIR}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

(cd "$release" && sha256sum --check --strict SHA256SUMS)
cd "$work"
sh "$release/install.sh" server "$release" --dir server
sh "$release/install.sh" client "$release" --dir client
dpkg-deb --extract "$release"/hearth_*_"$(dpkg --print-architecture)".deb package
cmp package/usr/bin/hearth server/hearth

# The packaged libraries must be the ones that the client prints.
python3 -m zipfile --extract "$release"/hearth_sdk-*.whl python
client/hearth sdk python | cmp - python/hearth/__init__.py
test -e python/hearth/py.typed
PYTHONPATH=python python3 -c 'from hearth import enqueue'

mkdir -p node_modules/hearth-sdk
tar -xzf "$release"/hearth-sdk-*.tgz --strip-components 1 -C node_modules/hearth-sdk
client/hearth sdk node | cmp - node_modules/hearth-sdk/hearth.js
test -s node_modules/hearth-sdk/hearth.d.ts
node --input-type module --eval 'import { enqueue } from "hearth-sdk";'
echo "check: the release in $release works"
