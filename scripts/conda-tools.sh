#!/usr/bin/env bash
# Installs the pinned versions of packages from conda-forge into a directory of their own, unless they are there already.
#
# usage: scripts/conda-tools.sh DIRECTORY PACKAGE...      DIRECTORY is relative to target/
set -euo pipefail
cd "$(dirname "$0")/.."

into=$PWD/target/${1:?usage: scripts/conda-tools.sh DIRECTORY PACKAGE...}
shift
pinned=()
for package; do
  version=$(scripts/tool-version.sh "$package")
  pinned+=("$package==$version")
done
[ "$(cat "$into/installed" 2>/dev/null)" != "${pinned[*]}" ] || exit 0
command -v micromamba >/dev/null || {
  echo "deps: installing $* needs micromamba; see https://mamba.readthedocs.io" >&2
  exit 1
}

echo "deps: installing ${pinned[*]} into ${into#"$PWD"/}"
rm -rf "$into"
micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$into" "${pinned[@]}"
# Last, so that an interrupted installation is repeated.
echo "${pinned[*]}" >"$into/installed"
