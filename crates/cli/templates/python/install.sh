# Installs the packages of requirements.txt into .packages, for `hearth up --process`. It does nothing if there are no
# packages, or if neither the list nor a local package changed since the last time.
set -e
set -- $(sed 's/#.*//; s/[[;=]/ /g' requirements.txt)
[ $# -gt 0 ] || exit 0
files=$(ls -d -- requirements.txt "$@" 2>/dev/null || true)
if [ -d .packages ] && [ -z "$(find $files -newer .packages)" ]; then exit 0; fi

# The running version of the function keeps its packages until the new ones are complete.
rm -rf .packages.new
python3 -m pip install --no-warn-conflicts --target .packages.new -r requirements.txt
rm -rf .packages
mv .packages.new .packages
touch .packages
