#!/usr/bin/env bash
# Prints the licences of the crates that are linked into hearth: a list, then each licence text once, with the crates it is from.
#
# usage: scripts/licenses.sh [PACKAGE]      PACKAGE: hearth, or cli for the client-only build
set -euo pipefail
cd "$(dirname "$0")/.."

# Crates from the registry, as `NAME vVERSION|LICENCE`; a crate that appears again has a star.
crates=$(cargo tree --quiet --package "${1:-hearth}" --edges normal --prefix none --format '{p}|{l}' | sed 's/ (\*)$//' | grep -v ' (/' | sort -u)

echo 'Hearth contains these crates:'
echo
sed 's/ v/ /; s/|/: /; s/^/- /' <<<"$crates"

shopt -s nullglob
files=()
while read -r folder; do
  files+=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$folder"/{LICEN[CS]E,COPYING,COPYRIGHT,NOTICE}*)
done < <(sed 's/|.*//; s/ (.*//; s/ v/-/' <<<"$crates")

# macOS has neither sha256sum nor a bash with mapfile.
sums=$(find "${files[@]}" -maxdepth 0 -type f -exec cksum {} + | sed 's/ /-/; s/ /  /' | sort)
cut -d ' ' -f 1 <<<"$sums" | uniq | while read -r sum; do
  same=()
  while read -r file; do same+=("$file"); done < <(sed -n "s/^$sum  //p" <<<"$sums")
  printf '\n%s\n\n' '--------------------------------------------------------------------------------'
  for file in "${same[@]}"; do
    folder=${file%/*}
    echo "${folder##*/}"
  done | uniq
  echo
  cat "${same[0]}"
done

for file in console/src/vendor/*.LICENSE; do
  printf '\n%s\n\n' '--------------------------------------------------------------------------------'
  printf '%s, in the console\n\n' "$(basename "$file" .LICENSE)"
  cat "$file"
done
