#!/usr/bin/env bash
# Checks the types of sdk/typescript/hearth.ts, formats it, and generates hearth.js from it.
#
# usage: scripts/sdk.sh [--check]      --check: changes nothing, and fails if a file is out of date
set -euo pipefail
cd "$(dirname "$0")/.."

mode=${1:-}
scripts/console.sh --install
export PATH=$PWD/console/node_modules/.bin:$PATH
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT

# update FILE SOURCE: replaces a file, or compares it with --check.
update() {
  if cmp --quiet "$1" "$2"; then return; fi
  if [ "$mode" = --check ]; then
    echo "sdk: $1 is out of date; run scripts/sdk.sh" >&2
    exit 1
  fi
  cp "$2" "$1"
}

format() {
  prettier --no-config --print-width 140 --parser "$1"
}

format typescript <sdk/typescript/hearth.ts >"$work/formatted"
update sdk/typescript/hearth.ts "$work/formatted"

# The compiler drops empty lines but keeps comments, so a comment stands in for each empty line.
cp sdk/typescript/{package,tsconfig}.json "$work"
sed '4,$s|^$|//empty|; 4s|.*||' sdk/typescript/hearth.ts >"$work/hearth.ts"
tsc --project "$work" --typeRoots console/node_modules/@types
sed 's|^ *//empty$||; 3G' "$work/hearth.js" | format babel >"$work/formatted"
update sdk/typescript/hearth.js "$work/formatted"
