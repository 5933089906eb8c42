#!/bin/sh
# Installs the packages into .packages, for `hearth up --process`, unless it has those of this list.
set -e
if cmp -s requirements.txt .packages/requirements.txt; then exit 0; fi
python3 -m pip install --quiet --upgrade --no-warn-conflicts --target .packages -r requirements.txt
cp requirements.txt .packages/
