#!/usr/bin/env bash
# Makes stand-ins for the public images of PostgreSQL, Redis and Python from this distribution's packages, so that tests ask no
# registry. Each is an archive target/images/NAME.tar of hearth-test-NAME:latest. It needs neither root nor a container engine, installs
# nothing, and does nothing if the archives are up to date.
#
# usage: scripts/database-images.sh [--redis]      --redis: only that image, which is all that `make test-system` needs
set -euo pipefail
cd "$(dirname "$0")/.."

files=cluster-tests/clients/database-images
into=target/images
sources=$(cat scripts/database-images.sh "$files"/* | sha256sum)
is_redis_only=
[ "${1:-}" != --redis ] || is_redis_only=yes
stamp=$into/sources${is_redis_only:+-of-redis}
[ "$(cat "$stamp" 2>/dev/null)" != "$sources" ] || exit 0

umask 022
mkdir -p "$into"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/tree

# Unpacks these packages into $tree, with the Python modules that they depend on and the libraries that this machine lacks.
unpack() {
  local package wanted=()
  for package in $(apt-get --simulate -o Dir::State::status=/dev/null -o Dir::Cache::pkgcache= install --no-install-recommends "$@" \
    | awk '$1 == "Inst" { print $2 }'); do
    case $package in
      libllvm* | libz3* | libperl* | *-perl) ;;
      postgresql* | redis* | python3* | libpython3* | tzdata) wanted+=("$package") ;;
      lib*) [ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || wanted+=("$package") ;;
    esac
  done
  (cd "$work" && apt-get -qq -o APT::Sandbox::User="$(id -un)" download "${wanted[@]}") || {
    echo "images: cannot download $*; run apt-get update" >&2
    exit 1
  }
  for package in "$work"/*.deb; do dpkg --extract "$package" "$tree"; done
  libraries=$(printf '%s:' "$tree"/{,usr/}lib/*-linux-gnu)/usr/lib
}

# Starts the file system of an image: a shell, and a user of the image's name.
begin() {
  name=$1 root=$work/$1
  install -d "$root"/{bin,etc,run,root,usr/{bin,local/bin},var}
  install -d -m 1777 "$root/tmp"
  ln -s /run "$root/var/run"
  install "$(command -v busybox)" "$root/bin"
  for applet in $(busybox --list); do [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"; done
  ln -s /bin/busybox "$root/usr/bin/env"
  install "$(command -v setpriv)" "$root/usr/bin"
  printf '%s\n' root:x:0:0::/root:/bin/sh "$name:x:999:999::/tmp:/bin/sh" nobody:x:65534:65534::/:/bin/false >"$root/etc/passwd"
  printf '%s\n' root:x:0: "$name:x:999:" nogroup:x:65534: >"$root/etc/group"
}

# Copies paths of $tree into the image.
add() {
  tar --create --directory "$tree" --exclude={bitcode,'llvmjit*',man,'*.po',gis,right,posix} "${@#"$tree"/}" | tar --extract --directory "$root"
}

# finish CONFIG [DIRECTORY...]: adds the shared libraries, and directories that the image's user owns, and writes the archive.
finish() {
  local config=$1 library directory
  shift
  { find "$root/usr" -type f \( -name '*.so' -o -path '*/bin/*' \) -exec env LD_LIBRARY_PATH="$libraries" ldd {} + 2>/dev/null || true; } \
    | grep -oP '\s\K/\S+(?= \(0x)' | sort -u | while read -r library; do install -D "$library" "$root${library#"$tree"}"; done
  for directory; do install -d "$root/$directory"; done
  tar --create --file "$work/layer.tar" --directory "$root" --owner 0 --group 0 --numeric-owner --anchored "${@/#/--exclude=./}" .
  [ $# -eq 0 ] || tar --append --file "$work/layer.tar" --directory "$root" --owner 999 --group 999 --numeric-owner "${@/#/./}"
  printf '{"architecture": "%s", "os": "linux", "config": {%s}, "history": [{}], "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}\n' \
    "$(dpkg --print-architecture)" "$config" "$(sha256sum <"$work/layer.tar" | cut -d ' ' -f 1)" >"$work/config.json"
  printf '[{"Config": "config.json", "RepoTags": ["hearth-test-%s:latest"], "Layers": ["layer.tar"]}]\n' "$name" >"$work/manifest.json"
  tar --create --file "$into/$name.new" --directory "$work" manifest.json config.json layer.tar
  mv "$into/$name.new" "$into/$name.tar"
  echo "images: $into/$name.tar is made"
}

packages=(redis-server)
[ -n "$is_redis_only" ] || packages+=(postgresql python3-{django,celery,redis,psycopg2,gunicorn})
unpack "${packages[@]}"
path=PATH=/usr/local/bin:/usr/bin:/bin

begin redis
add usr/bin/redis-{server,check-rdb,cli}
install "$files/redis.sh" "$root/usr/local/bin/docker-entrypoint.sh"
finish '"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["redis-server"], "ExposedPorts": {"6379/tcp": {}}, "Env": ["'$path'"],
  "WorkingDir": "/data", "Volumes": {"/data": {}}' data

printf '%s\n' "$sources" >"$into/sources-of-redis"
[ -z "$is_redis_only" ] || exit 0

begin postgres
version=$(ls "$tree/usr/lib/postgresql")
add usr/{lib,share}/postgresql/"$version" usr/share/zoneinfo/{UTC,Etc}
install "$files/postgres.sh" "$root/usr/local/bin/docker-entrypoint.sh"
finish '"Entrypoint": ["docker-entrypoint.sh"], "Cmd": ["postgres"], "StopSignal": "SIGINT", "ExposedPorts": {"5432/tcp": {}},
  "Env": ["'"$path:/usr/lib/postgresql/$version/bin"'", "PGDATA=/var/lib/postgresql/data"], "Volumes": {"/var/lib/postgresql/data": {}}' \
  var/lib/postgresql/data run/postgresql

begin python
find "$tree/usr/lib/python3/dist-packages/django" -type d -path '*/locale/*' -prune ! -name en -exec rm -r {} +
add "$tree"/usr/{bin,lib}/python3* usr/share/zoneinfo
ln -s python3 "$root/usr/bin/python"
for program in celery gunicorn; do
  printf '#!/bin/sh\nexec python3 -m %s "$@"\n' "$program" | install /dev/stdin "$root/usr/local/bin/$program"
done
install "$files/pip.sh" "$root/usr/local/bin/pip"
# Without bytecode, each start would compile these modules for seconds.
env -i LD_LIBRARY_PATH="$libraries" PYTHONPATH="$root/usr/lib/python3/dist-packages" "$root/usr/bin/python3" -S -c '
import celery.apps.worker, celery.bin.celery, celery.concurrency.prefork, celery.worker.consumer, kombu.transport.redis
import django.core.management.commands.migrate, django.core.wsgi, django.db.backends.postgresql.base, django.test
import gunicorn.app.wsgiapp, http.server, sqlite3'
finish '"Cmd": ["python3"], "Env": ["'$path'", "LANG=C.UTF-8"]'

# PostgreSQL with a small Python. One image for all functions shortens each run of the scenario `life`.
name=ledger root=$work/postgres
(cd "$work/python" && tar --create --exclude={asyncio,distutils,lib2to3,multiprocessing,pydoc_data,test,unittest,xml,'_codecs_*','_test*'} \
  usr/bin/python3* usr/lib/python3.* usr/lib/python3/dist-packages/psycopg2) | tar --extract --directory "$root"
finish '"StopSignal": "SIGINT", "Env": ["'"$path:/usr/lib/postgresql/$version/bin"'", "PGDATA=/var/lib/postgresql/data"]' \
  var/lib/postgresql/data run/postgresql

printf '%s\n' "$sources" >"$into/sources"
