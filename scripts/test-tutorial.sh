#!/usr/bin/env bash
# Follows the tutorial up to the step that needs a server, with the binary of `make demo`: local processes and SQLite.
# It needs no root. The tutorial's commands install the latest Django from PyPI, as they do for a reader.
#
# usage: scripts/test-tutorial.sh [BINARY]      BINARY is used instead of a build
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
binary=${1:+$(realpath --canonicalize-existing -- "$1")}
cd "$(dirname "$0")/.."
if [ -z "$binary" ]; then
  source scripts/dev-build.sh
  scripts/deps.sh build
  build_small_node
  binary=$(realpath "${CARGO_TARGET_DIR:-target}/debug/hearth")
fi

work=$(mktemp -d)
dev_pid=
# The port on which `hearth dev` serves the domains, instead of 4000.
port=4000

die() {
  printf 'test-tutorial: %s\n' "$*" >&2
  [ ! -s "$work/dev.log" ] || { echo '-- the end of the output of hearth dev'; tail -n 15 "$work/dev.log"; } >&2
  exit 1
}

cleanup() {
  [ -z "$dev_pid" ] || { kill "$dev_pid" && wait "$dev_pid"; } || true
  rm -rf "$work"
}
trap cleanup EXIT

# wait_for TEXT COMMAND...: repeats the command until it succeeds and prints each line of the text, in which "..." matches anything.
wait_for() {
  local expected=$1 deadline=$((SECONDS + 180)) printed
  shift
  until printed=$("$@" 2>&1) && has_text "$printed" "$expected"; do
    [ "$SECONDS" -lt "$deadline" ] || die "expected '$expected' from '$*', which printed: $printed"
    kill -0 "$dev_pid" || die 'hearth dev has exited'
    sleep 1
  done
}

has_text() {
  local part
  while read -r part; do
    [[ $1 == *"$part"* ]] || return 1
  done <<<"${2//.../$'\n'}"
}

start_dev() {
  # With `engine`, a node that runs as root leaves the machine's network and firewall alone.
  hearth dev --set containers.runtime=engine --{functions,events,config,peer}-listen=127.0.0.1:0 >"$work/dev.log" 2>&1 &
  dev_pid=$!
  wait_for 'waiting for changes' cat "$work/dev.log"
  port=$(sed -n 's|^node: .* events http://127.0.0.1:\([0-9]*\) .*|\1|p' "$work/dev.log")
}

# Each code block becomes a file NUMBER.LANGUAGE.
mkdir "$work"/{bin,blocks,home}
awk -v dir="$work/blocks" '
  /^## .*Set up a server/ { exit }
  /^```./ { file = sprintf("%s/%03d.%s", dir, ++count, substr($0, 4)); next }
  /^```/ { file = ""; next }
  file { print > file }' docs/get-started/tutorial.md
blocks=("$work"/blocks/*)

ln -s "$binary" "$work/bin/hearth"
# The caller's own settings and contexts are not for this node.
unset "${!HEARTH_@}"
export PATH=$work/bin:$PATH XDG_CONFIG_HOME=$work/home no_proxy=localhost,127.0.0.1 PIP_REQUIRE_VIRTUALENV=1
cd "$work/home"

for index in "${!blocks[@]}"; do
  block=${blocks[index]}
  text=$(<"$block")
  next=${blocks[index + 1]:-}
  expected=
  [[ $next != *.text ]] || expected=$(<"$next")
  case $block in
    *.text) ;;
    *.sh)
      echo "$text"
      if [ "$text" = 'hearth dev' ]; then
        start_dev
        wait_for "${expected//:4000/:$port}" cat "$work/dev.log"
      elif [ -n "$expected" ]; then
        wait_for "$expected" eval "${text//:4000/:$port}"
      else
        eval "$text"
      fi
      ;;
    # The first line of any other block names its file.
    *) cat "$block" >>"$(sed -n '1s/^# //p' "$block")" ;;
  esac
done
[ -n "$dev_pid" ] || die 'the tutorial did not start hearth dev'
echo 'test-tutorial: each command printed what the page shows'
