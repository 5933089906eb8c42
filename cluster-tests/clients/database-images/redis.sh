#!/bin/sh
# The entry point of the stand-in for the image `redis`. Like that one, it starts as root, and accepts clients without a password.
set -eu
case $1 in -*) set -- redis-server "$@" ;; esac
[ "$1" = redis-server ] || exec "$@"

set -- "$@" --protected-mode no
[ "$(id -u)" -eq 0 ] || exec "$@"
find . ! -user redis -exec chown redis {} +
# Since Redis 8, the image also empties its bounding set, which needs SETPCAP.
exec /usr/bin/setpriv --reuid redis --regid redis --clear-groups --bounding-set=-all "$@"
