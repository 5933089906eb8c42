#!/usr/bin/env bash
# Installs what is missing, with the system's package manager. What is there already is left alone, wherever it came from,
# and no service of a new package is started or set to start at boot.
#
# For a user who cannot become root, the programs of the groups build, demo, quick and check are unpacked into target/tools instead.
#
# usage: scripts/deps.sh [build] [demo] [quick] [check] [test] [bench] [lint] [compose] [dashboards] [vm] [upgrade] [release]      (no group: the first six)
set -euo pipefail
cd "$(dirname "$0")/.."
# Daemons are found also by somebody whose PATH has no sbin directories.
export PATH="$PWD/target/tools/bin:$PATH:/usr/local/sbin:/usr/sbin:/sbin"

die() {
  printf 'deps: %s\n' "$*" >&2
  exit 1
}

groups=("$@")
[ ${#groups[@]} -gt 0 ] || groups=(build demo check test bench)

# The suite includes the tests of `make check`.
[[ " ${groups[*]} " != *' test '* ]] || groups+=(check)

missing=()

# need PACKAGE TEST...: the package is missing when the test fails.
need() {
  local package=$1
  shift
  [[ " ${missing[*]} " == *" $package "* ]] || "$@" >/dev/null 2>&1 || missing+=("$package")
}

# has COMMAND...: all of them are on PATH.
has() {
  local name
  for name; do command -v "$name" || return 1; done
}

# Functions for images from scratch are linked statically.
has_static_libc() {
  [ -e "$(cc -print-file-name=libc.a)" ]
}

# The only file of an image, so it needs no library.
has_static_busybox() {
  local file
  file=$(command -v busybox) && ! ldd "$file"
}

# A virtual environment gets its pip from a package of its own.
has_venv() {
  python3 -c 'import venv, ensurepip'
}

has_compose() {
  has docker-compose || docker compose version
}

# etcd-client reads descriptor.proto and struct.proto beside its own files.
has_well_known_protos() {
  local protoc dir
  protoc=$(command -v "${PROTOC:-protoc}") || return 1
  for dir in "${PROTOC_INCLUDE:-/usr/include}" /usr/include "$(dirname "$(readlink -f "$protoc")")"/../{,debian/usr/}include; do
    [ ! -e "$dir/google/protobuf/struct.proto" ] || return 0
  done
  return 1
}

# The distributions' packages are too old, so this installs nothing.
require_node() {
  if ! has node npm >/dev/null || [ "$(node --print 'parseInt(process.versions.node)')" -lt 26 ]; then
    die "this needs Node.js 26 or later, with npm; install it from https://nodejs.org, then run this again"
  fi
}

# Asks for a password only on a terminal.
can_become_root() {
  [ "$(id -u)" -eq 0 ] || sudo --non-interactive true 2>/dev/null || { [ -t 0 ] && has sudo >/dev/null && sudo --validate; }
}

for group in "${groups[@]}"; do
  case $group in
    build)
      need gcc has cc
      need libc6-dev has_static_libc
      need protobuf-compiler has "${PROTOC:-protoc}"
      need libprotobuf-dev has_well_known_protos
      ;;
    demo)
      need etcd-server has etcd
      need curl has curl
      # Without root, the demo runs no container.
      if [ "$(id -u)" -eq 0 ] || sudo --non-interactive true 2>/dev/null; then
        need iptables has iptables
        need iproute2 has ip
      fi
      ;;
    quick)
      need etcd-server has etcd
      need etcd-client has etcdctl
      ;;
    check)
      need etcd-server has etcd
      need etcd-client has etcdctl
      need nats-server has nats-server
      # An ACME server and a DNS server, for the tests of certificates.
      need pebble has pebble pebble-challtestsrv
      need curl has curl
      need shellcheck has shellcheck
      ;;
    test)
      need docker.io has dockerd containerd
      # Newer Debian has the client in a package of its own; see resolve_names.
      need docker-cli has docker
      need docker-registry has docker-registry
      need iptables has iptables
      need iproute2 has ip
      # What looks around in a container of a function.
      need busybox-static has_static_busybox
      # The file systems of volumes, and their backups.
      need e2fsprogs has mkfs.ext4 resize2fs e2fsck
      need restic has restic
      # A node whose clock is off, for the tests of schedules, of `cluster join` and of `doctor`.
      need faketime has faketime
      # For the example plugins. A rustup that has the target (rustup target add wasm32-unknown-unknown) needs none of the three.
      need rustc scripts/plugins.sh --rustc
      need libstd-rust-dev-wasm32 scripts/plugins.sh --rustc
      need lld scripts/plugins.sh --rustc
      require_node
      # What npm's aws-lambda-ric builds its client with.
      need g++ has c++
      need make has make
      need cmake has cmake
      need autoconf has autoconf
      need automake has automake
      need libtool has libtoolize
      need python3-venv has_venv
      need chromium has chromium
      # Counts the system calls of the warm path.
      need strace has strace
      # What web servers behind a node are compared with.
      need nginx-light has nginx
      ;;
    dashboards)
      need prometheus has prometheus
      # In a package of its own on newer releases; see resolve_names.
      need promtool has promtool
      ;;
    bench)
      need nginx-light has nginx
      need haproxy has haproxy
      need caddy has caddy
      need valgrind has valgrind vgdb
      # What pingora builds its zlib with.
      need cmake has cmake
      need crun has crun
      need wrk has wrk
      need openssl has openssl
      # What BullMQ keeps its jobs in.
      need redis-server has redis-server
      ;;
    lint)
      need shellcheck has shellcheck
      require_node
      need python3-venv has_venv
      ;;
    compose)
      need docker-compose has_compose
      ;;
    vm)
      need debootstrap has debootstrap
      need debian-archive-keyring test -e /usr/share/keyrings/debian-archive-keyring.gpg
      need e2fsprogs has mkfs.ext4
      ;;
    upgrade)
      need etcd-server has etcd
      need haproxy has haproxy
      ;;
    release)
      require_node
      need python3-venv has_venv
      ;;
    *) die "no group '$group'; the groups are build, demo, quick, check, test, bench, lint, compose, dashboards, vm, upgrade and release" ;;
  esac
done

as_root() {
  if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo "$@"; fi
}

apt_get() {
  as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=120 -o Dpkg::Use-Pty=0 "$@"
}

# Puts the names that this release of the distribution has in place of those it has not.
resolve_names() {
  local package
  for package in "${missing[@]}"; do
    if [ "$package" = docker-cli ] && ! apt-cache show docker-cli >/dev/null 2>&1; then
      package=docker.io
    elif [ "$package" = promtool ] && ! apt-cache show promtool 2>/dev/null | grep -q .; then
      package=prometheus
    fi
    printf '%s\n' "$package"
  done | sort -u
}

installed() {
  dpkg-query -W -f '${db:Status-Abbrev} ${Package}\n' | awk '$1 == "ii" { print $2 }' | sort -u
}

# Debian starts the services of a package when it is installed, unless this file says no. A file that is there already is
# somebody's decision and stays.
policy=/usr/sbin/policy-rc.d
policy_is_ours=
forbid_service_starts() {
  [ ! -e "$policy" ] || return 0
  policy_is_ours=yes
  printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
  as_root chmod 755 "$policy"
}

allow_service_starts() {
  [ -z "$policy_is_ours" ] || as_root rm -f "$policy"
  policy_is_ours=
}

# Keeps services of the packages named on stdin from starting at the next boot.
disable_services() {
  command -v systemctl >/dev/null || return 0
  local package unit
  while read -r package; do
    # The list has lines without a unit, too; grep finding none is no error.
    { dpkg -L "$package" 2>/dev/null | grep -E '/systemd/system/[^/@]+\.(service|socket)$' || true; } | while read -r unit; do
      as_root systemctl disable --quiet "$(basename "$unit")" 2>/dev/null || true
    done
  done
}

install_for_user() {
  local package
  for package in "${missing[@]}"; do
    case $package in
      protobuf-compiler | libprotobuf-dev | etcd-server | etcd-client | nats-server | pebble | curl | shellcheck) ;;
      *) die "$package can only be installed by root; as root, run: apt-get install ${missing[*]}" ;;
    esac
  done
  printf 'deps: no root here, so unpacking into target/tools: %s\n' "${missing[*]}"
  scripts/unpack-packages.sh "${missing[@]}"
}

install_for_system() {
  printf 'deps: installing %s\n' "${missing[*]}"
  log=$(mktemp)
  trap 'allow_service_starts; rm -f "$log"' EXIT
  forbid_service_starts
  before=$(installed)
  mapfile -t names < <(resolve_names)
  # Lists that are fresh enough save a minute; those that are not, or not there, are fetched.
  if ! apt_get install --no-install-recommends "${names[@]}" >"$log" 2>&1; then
    apt_get update
    mapfile -t names < <(resolve_names)
    apt_get install --no-install-recommends "${names[@]}" >"$log" 2>&1 || {
      tail -n 20 "$log" >&2
      die "apt-get could not install: ${names[*]}"
    }
  fi
  comm -13 <(printf '%s\n' "$before") <(installed) | disable_services
  allow_service_starts
}

wants() {
  [[ " ${groups[*]} " == *" $1 "* ]]
}

command -v cargo >/dev/null || die "no cargo here; install Rust from https://rustup.rs, then run this again"

if [ ${#missing[@]} -gt 0 ]; then
  command -v apt-get >/dev/null \
    || die "no apt-get here; install what these packages of Debian hold, then run this again: ${missing[*]}"
  if can_become_root; then install_for_system; else install_for_user; fi
fi

if wants check && ! cargo nextest --version >/dev/null 2>&1; then
  # Without the self-update it needs no TLS library.
  scripts/cargo-tool.sh cargo-nextest --no-default-features --features default-no-update
fi
if wants lint && ! cargo deny --version >/dev/null 2>&1; then
  scripts/cargo-tool.sh cargo-deny
fi
if wants test; then
  # Debian's NATS is for what one server keeps; what three keep needs a later one.
  scripts/python-tools.sh nats cluster-tests/nats/requirements.txt
fi
