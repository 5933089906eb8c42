#!/usr/bin/env bash
# Prints the version of a tool in scripts/tool-versions.txt, and fails if the tool is not listed.
#
# usage: scripts/tool-version.sh NAME
set -euo pipefail
cd "$(dirname "$0")/.."

name=${1:?usage: scripts/tool-version.sh NAME}
awk -v name="$name" '$1 == name { print $2 }' scripts/tool-versions.txt | grep . || {
  echo "tool-version: '$name' is not in scripts/tool-versions.txt" >&2
  exit 1
}
