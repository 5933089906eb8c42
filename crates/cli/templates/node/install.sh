# Installs the dependencies of package.json, for `hearth up --process`. It does nothing if there are none, or if no
# package.json changed since the last time.
set -e
grep -Eq '"(dependencies|devDependencies|optionalDependencies|workspaces)"' package.json || exit 0
installed=node_modules/.package-lock.json
changed() { find . -name node_modules -prune -o -name 'package*.json' -newer "$installed" -print; }
if [ -f "$installed" ] && [ -z "$(changed)" ]; then exit 0; fi

npm install --no-audit --no-fund
[ ! -f "$installed" ] || touch "$installed"
