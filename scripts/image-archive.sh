#!/usr/bin/env bash
# Writes an image of one static program to standard output, as an archive for `hearth image import` or `docker load`. It needs no
# container engine, and the same program always gives the same image.
#
# usage: scripts/image-archive.sh PROGRAM [NAME:TAG] >FILE
set -euo pipefail

die() {
  printf 'image-archive: %s\n' "$*" >&2
  exit 1
}

[[ $# -eq 1 || $# -eq 2 ]] || die "usage: scripts/image-archive.sh PROGRAM [NAME:TAG] >FILE"
[[ -f $1 && -x $1 ]] || die "PROGRAM is '$1', expected an executable file"
[[ $# -eq 1 || $2 =~ ^[a-z0-9._:/-]+:[A-Za-z0-9._-]+$ ]] || die "the name is '$2', expected NAME:TAG"

case $(uname -m) in
  x86_64) architecture=amd64 ;;
  aarch64) architecture=arm64 ;;
  *) architecture=$(uname -m) ;;
esac

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT

pack() {
  tar --create --directory "$dir" --owner 0 --group 0 --numeric-owner --mode 755 --mtime @0 "$@"
}

cp "$1" "$dir/function"
pack function >"$dir/layer.tar"
cat >"$dir/config.json" <<JSON
{
  "architecture": "$architecture",
  "os": "linux",
  "config": {"Entrypoint": ["/function"]},
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <"$dir/layer.tar" | cut -d ' ' -f 1)"]}
}
JSON
printf '[{"Config":"config.json","RepoTags":[%s],"Layers":["layer.tar"]}]\n' "${2:+\"$2\"}" >"$dir/manifest.json"
pack manifest.json config.json layer.tar
