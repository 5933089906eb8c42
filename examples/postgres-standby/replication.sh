#!/bin/sh
# Runs and manages one of two PostgreSQL servers. Its data decides whether it is the primary or the standby, and PEER names the other.
#
# usage: replication.sh start|status|promote|sync|async|clear
set -eu
export PGUSER=postgres PGPASSWORD="$POSTGRES_PASSWORD" PGCONNECT_TIMEOUT=10

sql() {
  psql --host "$1" --quiet --tuples-only --no-align --command "$2"
}

is_peer_primary() {
  [ "$(sql "$PEER" 'SELECT pg_is_in_recovery()')" = f ]
}

# Sets the standbys that must confirm each write on a server: '*' for any one, or '' for none.
set_standbys() {
  sql "$1" "ALTER SYSTEM SET synchronous_standby_names = '$2'"
  sql "$1" 'SELECT pg_reload_conf()' >/dev/null
}

# Empties the data directory, and marks it so that it is copied from the primary and never created anew.
clear_data() {
  touch "$PGDATA/unfinished"
  find "$PGDATA" -mindepth 1 -maxdepth 1 ! -name unfinished -exec rm -rf {} +
}

copy_from_primary() {
  clear_data
  until is_peer_primary; do sleep 2; done
  pg_basebackup --host "$PEER" --pgdata "$PGDATA/copy" --write-recovery-conf --checkpoint fast
  mv "$PGDATA"/copy/* "$PGDATA"
  rmdir "$PGDATA/copy"
  set_standbys "$PEER" '*'
  sync
  rm "$PGDATA/unfinished"
}

start() {
  if [ -e "$PGDATA/unfinished" ]; then
    copy_from_primary
  elif [ ! -s "$PGDATA/PG_VERSION" ]; then
    [ "${CREATE_DATABASE:-}" = yes ] || copy_from_primary
  elif [ ! -e "$PGDATA/standby.signal" ] && is_peer_primary; then
    echo "$PEER was promoted, so this server must not start as a primary: rebuild it as the standby" >&2
    exit 1
  fi
  exec docker-entrypoint.sh postgres -c hba_file=/etc/pg_hba.conf -c wal_keep_size=256MB
}

case $1 in
  start) start ;;
  status)
    sql 127.0.0.1 "SELECT CASE WHEN pg_is_in_recovery() THEN 'standby'
      ELSE 'primary, standby: ' || coalesce((SELECT max(sync_state) FROM pg_stat_replication WHERE state = 'streaming'), 'none') END"
    ;;
  promote)
    if is_peer_primary 2>/dev/null; then
      echo "$PEER is still running as the primary: switch its machine off first" >&2
      exit 1
    fi
    set_standbys 127.0.0.1 ''
    [ "$(sql 127.0.0.1 'SELECT pg_promote()')" = t ]
    echo promoted
    ;;
  sync) set_standbys 127.0.0.1 '*' ;;
  async) set_standbys 127.0.0.1 '' ;;
  clear)
    is_peer_primary || {
      echo "$PEER is not running as the primary, so this data may be the only copy" >&2
      exit 1
    }
    clear_data
    ;;
  *)
    echo "the command is $1, expected start, status, promote, sync, async or clear" >&2
    exit 64
    ;;
esac
