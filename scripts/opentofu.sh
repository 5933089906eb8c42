#!/usr/bin/env bash
# Installs OpenTofu and its AWS provider from conda-forge into target/tools/opentofu; nothing when they are there already.
#
# usage: scripts/opentofu.sh
set -euo pipefail
exec "$(dirname "$0")/conda-tools.sh" tools/opentofu opentofu terraform-provider-aws
