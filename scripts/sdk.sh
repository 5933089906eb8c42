#!/usr/bin/env bash
# Formats sdk/typescript/hearth.ts, generates hearth.js from it, updates the copies in examples/, and checks the TypeScript types.
#
# usage: scripts/sdk.sh [--check | --pack DIR]
#   --check  changes nothing, and fails if a file is out of date
#   --pack   does the same, and then builds the Python wheel and the npm tarball in DIR
set -euo pipefail

mode=${1:-}
case $mode:$# in
  :0 | --check:1) ;;
  --pack:2) out=$(realpath --canonicalize-missing -- "$2") ;;
  *)
    echo 'usage: scripts/sdk.sh [--check | --pack DIR]' >&2
    exit 64
    ;;
esac
cd "$(dirname "$0")/.."

scripts/console.sh --install
export PATH=$PWD/console/node_modules/typescript-7/bin:$PWD/console/node_modules/.bin:$PATH
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT

# update FILE SOURCE: replaces a file, or compares it with --check.
update() {
  if cmp --quiet "$1" "$2"; then return; fi
  if [ -n "$mode" ]; then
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

# An image can contain only the files of its own directory.
for copy in examples/embeddings/hearth.py examples/shop/*/hearth.py; do update "$copy" sdk/python/hearth.py; done

# Checks the types of the templates that use the library. The declarations stand in for AWS's SDK.
for template in crates/cli/templates/typescript{,-app}; do
  project=$work/${template##*/}
  mkdir "$project"
  cp "$template"/*.ts sdk/typescript/hearth.ts "$project"
  cp crates/cli/templates/typescript/tsconfig.json.template "$project/tsconfig.json"
  cat >"$project/missing.d.ts" <<'END'
declare module "@aws/durable-execution-sdk-js" {
  export type DurableContext = any;
  export const withDurableExecution: any;
}
END
  tsc --project "$project" --typeRoots console/node_modules/@types
done

[ "$mode" = --pack ] || exit 0

# Both packages are built from copies, which adds the licence and leaves no build output in sdk/.
mkdir -p "$out" "$work/wheel" "$work/npm"
install -m 644 LICENSE sdk/python/{hearth.py,py.typed,pyproject.toml} "$work/wheel"
scripts/python-tools.sh release scripts/release/requirements.txt
env --chdir "$work/wheel" "$PWD/target/tools/release/bin/hatchling" build --target wheel --directory "$out"

install -m 644 LICENSE sdk/typescript/{hearth.js,hearth.ts,package.json,tsconfig.json} "$work/npm"
tsc --project "$work/npm" --typeRoots console/node_modules/@types --declaration --emitDeclarationOnly
env --chdir "$work/npm" npm pack --ignore-scripts --loglevel=error --pack-destination "$out"
