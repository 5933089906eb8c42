#!/usr/bin/env bash
# Unpacks packages of this Debian or Ubuntu, and the dependencies that it lacks, into target/tools/debian. It needs no root.
# Each of their programs gets a wrapper in target/tools/bin.
#
# usage: scripts/unpack-packages.sh PACKAGE...
set -euo pipefail
cd "$(dirname "$0")/.."

tools=$PWD/target/tools
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{lists,archives}/partial "$tools"/{bin,debian}

# The system's configuration names the mirrors. Its hooks write where only root may, and some delete what was downloaded.
printf '#clear %s;\n' APT::Update::Post-Invoke APT::Update::Post-Invoke-Success APT::Update::Pre-Invoke >"$work/apt.conf"
apt=(apt-get -qq --config-file "$work/apt.conf" -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work" -o "Dir::Log=$work"
  -o Debug::NoLocking=true -o Acquire::Languages=none)
"${apt[@]}" update
"${apt[@]}" install --download-only --reinstall --no-install-recommends "$@"
for package in "$work"/archives/*.deb; do dpkg --extract "$package" "$tools/debian"; done

shopt -s nullglob
libraries=$(IFS=: && dirs=("$tools"/debian/{,usr/}lib/*-linux-gnu) && echo "${dirs[*]}")
for program in "$tools"/debian/usr/{bin,sbin}/*; do
  wrapper=$tools/bin/${program##*/}
  printf '#!/usr/bin/env bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$libraries" "$program" >"$wrapper"
  chmod +x "$wrapper"
done
