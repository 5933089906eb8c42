#!/usr/bin/env bash
# Fails if a script or a GitHub workflow installs a tool without naming its version. The distribution's packages need none.
#
# usage: scripts/lint-pins.sh
set -euo pipefail
cd "$(dirname "$0")/.."

# The lines of all files, each after its file's name. Continued lines are joined, and comments and messages are left out.
commands=$(find Makefile .ci .github scripts -type f ! -name '*.txt' ! -name lint-pins.sh -exec awk '
  /^[ \t]*(#|echo |printf )/ { next }
  sub(/\\$/, "") { line = line $0; next }
  { print FILENAME ": " line $0; line = "" }' {} +)
status=0

# check INSTALL PINNED REMEDY: each line that matches the first pattern must also match the second.
check() {
  if grep -E -e "$1" <<<"$commands" | grep -v -E -e "$2" >&2; then
    echo "lint-pins: the version above is not pinned; $3" >&2
    status=1
  fi
}

check 'cargo b?install' '--version|--path' 'use scripts/cargo-tool.sh'
check '(conda|mamba)"? (create|install)' '==|^scripts/conda-tools.sh:' 'use scripts/conda-tools.sh'
check 'pip[3x]?"? (install|download)' '--require-hashes' 'use scripts/python-tools.sh'
check '\b(npx|npm (i|install|add|exec|ci)) ' 'npm ci ' 'commit a package-lock.json, and use npm ci'
check '(curl|wget) .*https://[a-z]' 'sha256sum' 'verify the download with sha256sum in the same command'
check 'rustup (update|default|install|toolchain install)' 'install "[$]version"' 'use .github/actions/rust'
check '^\.github/.* uses: ' 'uses: (\./|[^ ]+@[0-9a-f]{40})' "name the action's commit"
exit "$status"
