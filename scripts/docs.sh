#!/usr/bin/env bash
# Builds the site of docs/ into target/site. Fails on a broken link or anchor, and on a page that the navigation lacks.
#
# usage: scripts/docs.sh [serve]      serve: shows the site at http://127.0.0.1:8000, and builds it again after each change
set -euo pipefail
cd "$(dirname "$0")/.."

case $* in
  '' | serve) ;;
  *)
    echo 'usage: scripts/docs.sh [serve]' >&2
    exit 64
    ;;
esac

scripts/python-tools.sh docs docs/site/requirements.txt
tools=target/tools/docs

# Keeps __pycache__ out of docs/, and the theme's notice about MkDocs 2 out of the output.
export PYTHONPYCACHEPREFIX=$PWD/$tools/cache NO_MKDOCS_2_WARNING=1
"$tools/bin/python" -m mkdocs "${1:-build}" --config-file docs/site/mkdocs.yml
[ $# -gt 0 ] || echo 'docs: the site is in target/site. Its search needs a web server: scripts/docs.sh serve'
