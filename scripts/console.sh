#!/usr/bin/env bash
# Installs the console's tools as locked in console/, unless they are there already, and checks its types, lints and format.
#
# usage: scripts/console.sh [--install]      --install: only installs
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/../console"

locked=$(cat package.json package-lock.json | sha256sum)
if [ "$(cat node_modules/locked 2>/dev/null)" != "$locked" ]; then
  npm ci --ignore-scripts --loglevel=error
  printf '%s\n' "$locked" >node_modules/locked
fi
[ "${1:-}" = --install ] || npm run --silent check
