#!/usr/bin/env bash
# Installs packages from PyPI, as locked with hashes, into the virtual environment target/tools/NAME, unless they are there already.
#
# usage: scripts/python-tools.sh NAME REQUIREMENTS
set -euo pipefail
cd "$(dirname "$0")/.."

usage='usage: scripts/python-tools.sh NAME REQUIREMENTS'
into=target/tools/${1:?$usage}
requirements=${2:?$usage}
! cmp --quiet "$requirements" "$into/installed" || exit 0

echo "deps: installing $requirements into $into"
rm -rf "$into"
python3 -m venv "$into"
"$into/bin/pip" install --quiet --disable-pip-version-check --require-hashes --requirement "$requirements"
# Last, so that an interrupted installation is repeated.
cp "$requirements" "$into/installed"
