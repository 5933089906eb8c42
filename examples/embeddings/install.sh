#!/bin/sh
# Installs the packages into .packages and the model into .model, for `hearth dev` and `hearth up --process`, unless they are there.
set -e
if cmp -s requirements.txt .packages/requirements.txt; then exit 0; fi
python3 -m pip install --quiet --upgrade --no-warn-conflicts --target .packages -r requirements.txt
PYTHONPATH=.packages python3 model.py
cp requirements.txt .packages/
