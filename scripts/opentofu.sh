#!/usr/bin/env bash
# Installs OpenTofu and its AWS provider from conda-forge into target/tools/opentofu; nothing when they are there already.
#
# usage: scripts/opentofu.sh
set -euo pipefail
cd "$(dirname "$0")/.."

into=$PWD/target/tools/opentofu
[ ! -x "$into/bin/tofu" ] || exit 0
command -v micromamba >/dev/null || {
  echo 'opentofu: micromamba is missing: https://mamba.readthedocs.io says how to install it' >&2
  exit 1
}
micromamba create --quiet --yes --override-channels --channel conda-forge --prefix "$into" 'opentofu=1' 'terraform-provider-aws=6'
