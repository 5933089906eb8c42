#!/bin/sh
# Installs Hearth's server or client from the files of a release, after verifying their checksum. Run it with --help for the options.
#
# This script must work with any POSIX shell, on Linux and macOS. Only its last line runs anything, so a truncated copy does nothing.

usage() {
  cat <<'END'
usage: install.sh server|client SOURCE [--dir DIR] [--timeout SECONDS]

  server     Install the complete program, for Linux. This uses the Debian package on systems with apt,
             and otherwise copies the program to /usr/bin. It does not start a node.
             It adds the user who ran sudo to the group hearth, which may configure the node.
  client     Install only the client commands, to ~/.local/bin.
  SOURCE     The URL or directory that has the release's files, including SHA256SUMS.
  --dir      Copy the program to this directory instead, and install no package.
  --timeout  Give up when a download makes no progress for this many seconds (default: 30).
END
}

fail() {
  printf 'install.sh: %s\n' "$*" >&2
  exit 1
}

usage_error() {
  printf 'install.sh: %s\n\n' "$*" >&2
  usage >&2
  exit 64
}

has() {
  command -v "$1" >/dev/null 2>&1
}

parse_arguments() {
  component='' source='' dir='' timeout=30
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help)
        usage
        exit 0
        ;;
      --dir | --timeout)
        [ -n "${2:-}" ] || usage_error "$1 needs a value"
        if [ "$1" = --dir ]; then dir=$2; else timeout=$2; fi
        shift
        ;;
      -*) usage_error "unknown option $1" ;;
      *)
        [ -z "$source" ] || usage_error "unexpected argument '$1'"
        if [ -z "$component" ]; then component=$1; else source=$1; fi
        ;;
    esac
    shift
  done
  case $component in
    server | client) ;;
    *) usage_error "the first argument must be 'server' or 'client'" ;;
  esac
  [ -n "$source" ] || usage_error "pass the URL or directory of a release"
  case $timeout in
    0* | *[!0-9]*) usage_error "--timeout must be a positive number of seconds" ;;
  esac
}

# Sets `system` and `machine` as they appear in the names of the archives.
detect_platform() {
  system=$(uname -s)
  machine=$(uname -m)
  case $system in
    Linux) system=linux ;;
    Darwin)
      system=darwin
      # Under Rosetta, uname reports an Intel CPU.
      if [ "$(sysctl -n hw.optional.arm64 2>/dev/null)" = 1 ]; then machine=arm64; fi
      ;;
    *) fail "$system is not supported; use Linux or macOS, or WSL on Windows" ;;
  esac
  [ "$component-$system" != server-darwin ] || fail "the server runs only on Linux; on macOS, install the client"
}

# fetch NAME: copies a file of the release into the temporary directory.
fetch() {
  case $source in
    http://* | https://*)
      has curl || fail "curl is not installed; install it, or download the release and pass its directory"
      # A redirect must not lead from HTTPS to HTTP.
      curl --fail --silent --show-error --globoff --location --proto-redir "=https,${source%%:*}" \
        --connect-timeout "$timeout" --speed-limit 1 --speed-time "$timeout" --max-time 3600 \
        --output "$work/$1" "${source%/}/$1" || fail "cannot download ${source%/}/$1"
      ;;
    *)
      [ -d "$source" ] || fail "$source is neither a directory nor an http or https URL"
      cp "$source/$1" "$work/$1" || fail "cannot copy $1 from $source"
      ;;
  esac
}

# fetch_verified PATTERN PLATFORM: fetches the file in SHA256SUMS whose name matches, verifies it, and sets `file` to its name.
fetch_verified() {
  if has sha256sum; then
    sha256=sha256sum
  elif has shasum; then
    sha256='shasum -a 256'
  else
    fail "cannot verify the download; install sha256sum or shasum"
  fi

  fetch SHA256SUMS
  entry='^[0-9a-f]{64} [ *]'
  grep -Eq "$entry" "$work/SHA256SUMS" || fail "SHA256SUMS in $source is not a list of checksums; check the URL, and any proxy"
  line=$(grep -E "$entry$1\$" "$work/SHA256SUMS") || fail "the release in $source has no $component for $2"
  [ "$(printf '%s\n' "$line" | grep -c .)" -eq 1 ] || fail "SHA256SUMS in $source lists several versions of the $component; keep only one"
  file=${line##*[ *]}

  printf 'Fetching %s\n' "$file"
  fetch "$file"
  actual=$($sha256 <"$work/$file") || fail "cannot compute the checksum of $file"
  [ "${actual%% *}" = "${line%% *}" ] || fail "$file is damaged or incomplete: its checksum is ${actual%% *}, expected ${line%% *}"
}

install_package() {
  [ "$(id -u)" -eq 0 ] || fail "only root can install the package; use sudo, or pass --dir DIR to copy only the program"
  architecture=$(dpkg --print-architecture)
  fetch_verified "hearth_${version_pattern}_${architecture}[.]deb" "Debian $architecture"
  # apt reads the file as an unprivileged user.
  chmod 755 "$work"
  chmod 644 "$work/$file"

  export DEBIAN_FRONTEND=noninteractive
  # A new machine has no package lists. An offline one may already have the dependencies.
  apt-get -qq -o Acquire::Retries=0 -o "Acquire::http::Timeout=$timeout" update \
    || echo 'install.sh: cannot update the package lists; continuing with the current ones' >&2
  # With --force-confold, an upgrade keeps an edited node.toml instead of asking.
  apt-get install --yes --no-remove -o DPkg::Lock::Timeout=120 -o "Acquire::http::Timeout=$timeout" \
    -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold "$work/$file" || fail "apt-get could not install $file"
  dir=/usr/bin
  printf 'Installed %s\n' "$file"
}

# The client rejects this command.
is_server() {
  "$1" node --help >/dev/null 2>&1
}

install_program() {
  case $dir in
    /*) ;;
    *) dir=$PWD/$dir ;;
  esac
  target=${dir%/}/hearth
  [ ! -d "$target" ] || fail "$target is a directory; pass another --dir"
  # A missing directory is created last, so that a failure leaves nothing behind.
  parent=$dir
  while [ ! -e "$parent" ]; do parent=$(dirname "$parent"); done
  staged=$(mktemp "$parent/.hearth.XXXXXX" 2>/dev/null) || fail "cannot write to $parent; use sudo, or pass another --dir"

  if [ "$component" = server ]; then
    fetch_verified "hearth-$version_pattern-$system-${machine}[.]tar[.]gz" "$system $machine"
    member=${file%.tar.gz}/bin/hearth
  else
    fetch_verified "hearth-client-$version_pattern-$system-${machine}[.]tar[.]gz" "$system $machine"
    member=hearth
  fi
  tar -xzOf - "$member" <"$work/$file" >"$staged" || fail "cannot unpack $file into $parent"
  chmod 755 "$staged"
  # The program is tried beside its destination, because /tmp may be mounted with noexec.
  version=$("$staged" --version) || fail "the program in $file does not run on this machine, or $parent does not allow programs"
  if is_server "$target" && ! is_server "$staged"; then
    fail "$target is the server, which already has the client commands; install 'server' to upgrade it, or pass another --dir"
  fi

  if is_server "$target"; then hint='If a node runs on this machine, restart it to use the new version.'; fi
  mkdir -p "$dir" || fail "cannot create $dir"
  # A rename is atomic, and works while the old program is running.
  mv -f "$staged" "$target" || fail "cannot replace $target"
  printf 'Installed %s as %s\n' "$version" "$target"
  [ -z "$hint" ] || echo "$hint"
}

# A node without authentication accepts changes only from root, its own user and its group.
join_group() {
  user=${SUDO_USER:-${DOAS_USER:-root}}
  [ "$(id -u)" -eq 0 ] && [ "$user" != root ] && getent group hearth >/dev/null || return 0
  case " $(id -nG "$user") " in
    *' hearth '*) return 0 ;;
  esac
  usermod -aG hearth "$user" || fail "hearth is installed, but $user could not be added to the group hearth; run: usermod -aG hearth $user"
  printf 'Added %s to the group hearth, whose members can configure the node and read /etc/hearth.\n' "$user"
}

# shellcheck disable=SC3013 # All common shells support -ef, and POSIX added it in 2024.
check_path() {
  found=$(command -v hearth) || found=
  if [ -z "$found" ]; then
    printf 'Add %s to your PATH to run hearth.\n' "$dir"
  elif ! [ "$found" -ef "$dir/hearth" ]; then
    printf 'Your PATH finds another hearth first: %s. Remove it, or put %s before it.\n' "$found" "$dir"
  fi
}

clean_up() {
  [ -z "$staged" ] || rm -f "$staged"
  [ -z "$work" ] || rm -rf "$work"
}

main() {
  set -eu
  umask 022
  version_pattern='[0-9][0-9A-Za-z.+~-]*'
  work='' staged='' hint=''
  parse_arguments "$@"
  detect_platform

  trap clean_up EXIT
  # Some shells skip the EXIT trap when a signal stops them.
  trap 'exit 1' HUP INT TERM
  work=$(mktemp -d) || fail "cannot create a temporary directory; set TMPDIR to a writable one"

  if [ -n "$dir" ]; then
    install_program
  elif [ "$component" = client ]; then
    [ -n "${HOME:-}" ] || fail "HOME is not set; pass --dir DIR"
    dir=$HOME/.local/bin
    install_program
  elif has apt-get && has dpkg; then
    install_package
    join_group
  else
    dir=/usr/bin
    install_program
    join_group
  fi
  check_path
}

# If the script is piped into the shell, no command may read from that pipe. The braces make a truncated line a syntax error.
{ main "$@" </dev/null; }
