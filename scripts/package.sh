#!/usr/bin/env bash
# Makes the packages of hearth for this machine's architecture: a tarball, and a package for Debian and Ubuntu. Prints their paths.
#
# usage: scripts/package.sh [--binary FILE] [--out DIR]      --binary: instead of a new build; --out: instead of target/package
set -euo pipefail
umask 022
# Sorting must not depend on who builds.
export LC_ALL=C
here=$PWD
cd "$(dirname "$0")/.."

usage() {
  echo "usage: scripts/package.sh [--binary FILE] [--out DIR]" >&2
  exit 64
}

# from_caller PATH: the path as the caller meant it.
from_caller() {
  (cd "$here" && realpath --canonicalize-missing -- "$1")
}

binary=
out=$PWD/target/package
while [ $# -gt 0 ]; do
  [ $# -ge 2 ] || usage
  case $1 in
    --binary) binary=$(from_caller "$2") ;;
    --out) out=$(from_caller "$2") ;;
    *) usage ;;
  esac
  shift 2
done

command -v dpkg-deb >/dev/null || {
  echo 'package: no dpkg-deb here; install the package dpkg' >&2
  exit 1
}
# The same commit gives the same packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
[ -n "$binary" ] || binary=$(scripts/static-binary.sh)

version=$("$binary" --version)
version=${version##* }
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The tarball.
name=hearth-$version-linux-$(uname -m)
top=$work/$name
install -d "$top"/{bin,man,completions}
install "$binary" "$top/bin/hearth"
install -m 644 LICENSE README.md CHANGELOG.md deploy/node.toml deploy/systemd/hearth.service deploy/systemd/{native,firewall}.conf "$top"
scripts/licenses.sh >"$top/third-party-licenses.txt"
"$binary" man "$top/man"
"$binary" completions bash >"$top/completions/hearth.bash"
"$binary" completions zsh >"$top/completions/_hearth"
"$binary" completions fish >"$top/completions/hearth.fish"
mkdir -p "$out"
tar --create --directory "$work" --format gnu --sort name --mtime "@$SOURCE_DATE_EPOCH" --owner 0 --group 0 --numeric-owner "$name" \
  | gzip -n >"$out/$name.tar.gz"

# The package for Debian and Ubuntu, from the same files.
root=$work/root
install -D "$top/bin/hearth" "$root/usr/bin/hearth"
install -D -m 644 deploy/systemd/hearth.service "$root/usr/lib/systemd/system/hearth.service"
install -D -m 644 --target-directory "$root/usr/share/hearth" deploy/systemd/{native,firewall}.conf
install -D -m 644 deploy/node.toml "$root/etc/hearth/node.toml"
install -D -m 644 "$top/completions/hearth.bash" "$root/usr/share/bash-completion/completions/hearth"
install -D -m 644 "$top/completions/_hearth" "$root/usr/share/zsh/vendor-completions/_hearth"
install -D -m 644 "$top/completions/hearth.fish" "$root/usr/share/fish/vendor_completions.d/hearth.fish"
install -D -m 644 --target-directory "$root/usr/share/man/man1" "$top"/man/*.1
install -D -m 644 deploy/deb/copyright "$root/usr/share/doc/hearth/copyright"
install -m 644 CHANGELOG.md "$root/usr/share/doc/hearth/changelog"
install -m 644 "$top/third-party-licenses.txt" "$root/usr/share/doc/hearth"
gzip -n "$root"/usr/share/man/man1/*.1 "$root"/usr/share/doc/hearth/{changelog,third-party-licenses.txt}

# In Debian's order of versions, only what follows a tilde comes before the release.
deb_version=${version//-/\~}
architecture=$(dpkg --print-architecture)
kib=$(find "$root" -type f -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
install -d "$root/DEBIAN"
(cd "$root" && find usr -type f -print0 | sort --zero-terminated | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
install -m 644 deploy/deb/conffiles "$root/DEBIAN"
install deploy/deb/{postinst,prerm,postrm} "$root/DEBIAN"
sed "s/@VERSION@/$deb_version/; s/@ARCHITECTURE@/$architecture/; s/@INSTALLED_SIZE@/$kib/" deploy/deb/control >"$root/DEBIAN/control"
deb=$out/hearth_${deb_version}_$architecture.deb
# Some releases default to zstd, which others cannot read. Level 2 is four times as fast as the default, and a tenth larger.
dpkg-deb --root-owner-group -Zxz -z2 --build "$root" "$deb" >/dev/null

printf '%s\n' "$out/$name.tar.gz" "$deb"
