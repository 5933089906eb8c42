#!/usr/bin/env bash
# Runs inside the virtual machine of scripts/test-vm.sh: sets Hearth up as docs/get-started/install.md and docs/concepts/runtimes.md say, and reports
# each check on the second serial port. A failed check does not stop the others.
# shellcheck disable=SC2016,SC2317,SC2329 # The function expands its own variables, and `check` calls functions by name.
set -uo pipefail
export PATH=/usr/sbin:/usr/bin HOME=/root LC_ALL=C
exec >/dev/ttyS1 2>&1
stty --file /dev/ttyS1 -opost
cd /opt/test || exit

DROP_INS=/etc/systemd/system/hearth.service.d
OTHER_MACHINE=192.0.2.2
# Makes the function `shell` run `echo`.
CALL='{"function_name":"shell","payload":"ZWNobwo="}'
failures=0

# check WHAT COMMAND...: reports whether the command succeeds, with its output if not.
check() {
  local what=$1
  shift
  if "$@" >/run/check.out 2>&1; then
    printf 'ok      %4d s  %s\n' "$SECONDS" "$what"
  else
    failures=$((failures + 1))
    printf 'FAILED  %4d s  %s\n' "$SECONDS" "$what"
    { tail -n 12 /run/check.out && journalctl --unit hearth --output cat --lines 4; } | cut -c -500 | sed 's/^/                  /'
  fi
}

# eventually COMMAND...: repeats the command until it succeeds, for at most 90 s, or $WITHIN.
eventually() {
  local end=$((SECONDS + ${WITHIN:-90}))
  until "$@"; do
    [ "$SECONDS" -lt "$end" ] || return 1
    sleep 2
  done
}

# inside COMMAND: prints the output of a shell command that the function `shell`, or $FUNCTION, runs.
inside() {
  curl --silent --max-time 300 127.0.0.1:3000/invoke --json "{\"function_name\":\"${FUNCTION:-shell}\",\"payload\":\"$(base64 -w 0 <<<"$1")\"}" \
    | jq --raw-output '.result // .'
}

# prints TEXT COMMAND: the function's command prints exactly this.
prints() {
  local output
  output=$(inside "$2")
  echo "expected '$1', found '$output'"
  [ "$output" = "$1" ]
}

logged() {
  journalctl --unit hearth --invocation 0 --output cat | grep --fixed-strings "$1"
}

# run_logged_command MESSAGE: runs the command that the node logged with this message.
run_logged_command() {
  local command
  command=$(eventually logged "$1" | sed -n '1s/.*command="\([^"]*\)".*/\1/p')
  echo "the command is '$command'"
  [ -n "$command" ] && sh -ec "$command" && hearth ready --wait 5m
}

restart() {
  systemctl daemon-reload && systemctl restart hearth && hearth ready --wait 5m
}

# An image whose program runs the payload as a shell command, as a user that is not root.
make_image() {
  mkdir -p image/{bin,etc,tmp,www/cgi-bin} && cp /usr/bin/busybox image/bin && chmod 1777 image/tmp
  chroot image /bin/busybox --install -s /bin
  # For the container that gets the machine's /usr.
  ln -s usr/lib usr/lib64 image
  printf '%s\n' '#!/bin/sh' 'printf "content-type: text/plain\r\n\r\n"' \
    'sh -c "$(head -c "$CONTENT_LENGTH" | tr -d \" | base64 -d)" 2>&1' >image/www/cgi-bin/index.cgi
  chmod 755 image/www/cgi-bin/index.cgi
  tar -cf layer.tar -C image .
  jq --null-input --arg layer "sha256:$(sha256sum <layer.tar | cut -d ' ' -f 1)" '{
    architecture: "amd64", os: "linux", rootfs: {type: "layers", diff_ids: [$layer]},
    config: {User: "1000", Env: ["PATH=/usr/sbin:/usr/bin:/bin"], Cmd: ["httpd", "-f", "-p", "8080", "-h", "/www"]}
  }' >config.json
  echo '[{"Config":"config.json","RepoTags":["shell:1"],"Layers":["layer.tar"]}]' >manifest.json
  tar -cf image.tar manifest.json config.json layer.tar
}

# A network namespace behind an uplink with an MTU of 1400. It serves a file, as this machine does on port 8000.
make_other_machine() {
  mkdir -p files && head -c 50000 /dev/zero >files/large
  ip netns add other \
    && ip link add uplink mtu 1400 type veth peer name far netns other \
    && ip address add 192.0.2.1/24 dev uplink && ip link set uplink up \
    && ip -n other address add "$OTHER_MACHINE/24" dev far && ip -n other link set far gso_max_segs 1 up \
    && ip route add default via "$OTHER_MACHINE" \
    && echo "nameserver $OTHER_MACHINE" >/etc/resolv.conf \
    && ip netns exec other busybox httpd -p 8000 -h files \
    && busybox httpd -p 8000 -h files
}

install_package() {
  apt-get install --yes ./hearth.deb || return
  # Emulation is slow.
  printf '%s\n' 'node.start_timeout = "5m"' 'docker.call_timeout = "5m"' 'containers.spare_sandboxes = 0' >>/etc/hearth/node.toml
  systemctl enable --now hearth && hearth ready --wait 5m
}

# register [OPTION...]
register() {
  eventually hearth image import image.tar \
    && hearth function register shell --image shell:1 --memory-mb 64 --cpus 0.5 --timeout-ms 120000 --freeze --idle-seconds 3600 "$@" \
    && hearth function register echo --image shell:1 --contract stdio --timeout-ms 120000 "$@" -- echo called
}

calls_its_node() {
  prints called 'timeout 60 wget -q -O - --header "authorization: Bearer $HEARTH_TOKEN" --post-data "{\"function_name\":\"echo\"}" \
    "$HEARTH_URL/invoke" | grep -o called'
}

# port_is open|closed PORT: of the function's own machine; `$P` is that of its node.
port_is() {
  prints "$1" 'A=${HEARTH_URL#http://}; P=${A#*:}; nc -w 3 ${A%:*} '"$2"' -e true 2>/dev/null && echo open || echo closed'
}

downloads() {
  prints 50000 "timeout 10 wget -q -O - $OTHER_MACHINE:8000/large | wc -c"
}

keeps_its_limits() {
  prints '1000 67108864 50000 100000 256' 'cd /sys/fs/cgroup; echo $(id -u) $(cat memory.max cpu.max pids.max)' \
    && prints 0000000000000000 'grep ^Cap /proc/self/status | grep -v ^CapBnd | cut -f 2 | uniq'
}

is_killed_over_its_memory() {
  prints 137 '(dd if=/dev/zero of=/dev/null bs=100M count=1; echo $?) 2>/dev/null'
}

is_frozen() {
  grep --quiet --no-messages --line-regexp 'frozen 1' /sys/fs/cgroup/{hearth/*,system.slice/docker-*}/cgroup.events
}

freezes_and_thaws() {
  inside 'touch /tmp/before-freeze' && eventually is_frozen && prints /tmp/before-freeze 'ls /tmp/before-freeze'
}

survives_kill() {
  inside 'touch /tmp/before-kill'
  kill -9 "$(systemctl show --property MainPID --value hearth)" \
    && eventually logged 'instance adopted' && hearth ready --wait 5m \
    && prints /tmp/before-kill 'ls /tmp/before-kill' && port_is open '$P'
}

survives_restart() {
  restart && keeps_its_limits && port_is open '$P'
}

# check_function RUNTIME
check_function() {
  check "$1: the function calls its node" calls_its_node
  check "$1: it reaches no other port of its machine" port_is closed 8000
  check "$1: it downloads through an MTU of 1400" downloads
  check "$1: it reads its limits, and has no capabilities" keeps_its_limits
  check "$1: it is frozen while idle" freezes_and_thaws
  check "$1: its instance survives kill -9 of the node" survives_kill
  check "$1: it runs after a restart of the service" survives_restart
}

# register_notes NAME: a worker that notes each start and clean stop in its volume, and serves that file.
register_notes() {
  jq --null-input --arg name "$1" --arg script 'trap "echo stop >>/data/notes; exit" TERM; echo start >>/data/notes; httpd -f -p 80 -h /data & wait' '{
    functionId: $name, type: "container", worker: true, limits: {stopTimeoutSeconds: 60}, volumes: {($name): {path: "/data", sizeMb: 16}},
    provider: {image: "shell:1", port: 80, command: ["sh", "-c", $script]}
  }' | curl --silent --fail-with-body 127.0.0.1:4001/v1/spaces/default/functions --json @-
}

# has_notes NAME TEXT: under emulation, the engine can need minutes to start the worker, the function and the node's probe.
has_notes() {
  WITHIN=400 eventually prints "$2" "echo \$(timeout 60 wget -q -O - $1.internal/notes)"
}

has_no_container() {
  [ -z "$(docker ps --all --quiet --filter volume=/data)" ]
}

# delete_notes NAME: under emulation, the engine needs longer to remove a container than a deletion waits.
delete_notes() {
  hearth function delete "$1" && { [ "$1" = native ] || eventually has_no_container; } && hearth volume delete "$1" --yes
}

# check_volume RUNTIME
check_volume() {
  check "$1: a worker with a volume is registered" register_notes "$1"
  check '  it is reachable by its private name' has_notes "$1" start
  check '  the service is restarted' restart
  check '  the worker has kept running' has_notes "$1" start
  check '  the service is stopped and started' sh -c 'systemctl stop hearth && systemctl start hearth && hearth ready --wait 5m'
  check '  the worker has stopped cleanly, and kept its data' has_notes "$1" 'start stop start'
  check '  the volume is deleted' delete_notes "$1"
}

# send_requests CURL_ARGUMENT...: while /run/load exists, adds curl's exit code, the status and the seconds of each request to /run/requests.
send_requests() {
  while [ -e /run/load ]; do
    curl --silent --max-time 300 --output /dev/null --write-out '%{exitcode} %{http_code} %{time_total}\n' "$@" >>/run/requests
    sleep 0.1
  done
}

has_requests() {
  [ "$(wc -l </run/requests)" -ge "$1" ]
}

# restart_under_load STATUS CURL_ARGUMENT...: no connection is refused (exit code 7), and every response has this status.
restart_under_load() {
  local status=$1 WITHIN=300 client result
  shift
  : >/run/requests
  touch /run/load
  send_requests "$@" &
  client=$!
  eventually has_requests 5 && systemctl restart hearth && hearth ready --wait 5m \
    && eventually has_requests "$(($(wc -l </run/requests) + 2))"
  result=$?
  rm /run/load
  wait "$client"
  cut -d ' ' -f 1,2 /run/requests | sort | uniq -c
  [ "$result" -eq 0 ] && logged 'listening sockets taken over' && ! grep --quiet '^7 ' /run/requests \
    && ! grep '^0 ' /run/requests | grep --invert-match "^0 $status " && tail -n 1 /run/requests | grep '^0 '
}

print_requests() {
  local refused broken longest
  refused=$(grep --count '^7 ' /run/requests)
  broken=$(grep --count --invert-match '^[07] ' /run/requests)
  longest=$(cut -d ' ' -f 3 /run/requests | sort --numeric-sort | tail -n 1)
  printf '%18s%s\n' '' "$(wc -l </run/requests) requests, $refused refused, $broken interrupted, longest wait $longest s"
}

# refuses HOST:PORT
refuses() {
  curl --silent --max-time 60 --output /dev/null "http://$1/"
  [ $? -eq 7 ]
}

only_the_node_has_its_sockets() {
  local holders
  holders=$(ss --no-header --listening --tcp --numeric --processes 'sport = :4001' | grep -o 'pid=[0-9]*' | sort -u)
  echo "found '$holders'"
  [ "$holders" = "pid=$(systemctl show --property MainPID --value hearth)" ]
}

# stop_closes HOST:PORT
stop_closes() {
  local result
  systemctl stop hearth && refuses "$1"
  result=$?
  systemctl start hearth && hearth ready --wait 5m && return "$result"
}

changed_address_takes_effect() {
  local result
  echo 'listen.events = "127.0.0.1:4010"' >>/etc/hearth/node.toml
  systemctl restart hearth && refuses 127.0.0.1:4000 && curl --silent --max-time 60 --output /dev/null http://127.0.0.1:4010/
  result=$?
  sed -i '/^listen.events = /d' /etc/hearth/node.toml
  restart && refuses 127.0.0.1:4010 && return "$result"
}

# check_restart NAME HOST:PORT STATUS CURL_ARGUMENT...
check_restart() {
  check "$1: a restart under load refuses no connection" restart_under_load "${@:3}"
  print_requests
  check '  neither systemd nor an instance holds its sockets afterwards' eventually only_the_node_has_its_sockets
  check '  a stop closes them' stop_closes "$2"
}

# root_is ID NAME [SANDBOX]: the machine sees the root of a new function's container as this user and group.
root_is() {
  local ids
  jq --null-input --arg name "$2" --argjson sandbox "${3:-null}" '{
    functionId: $name, type: "container", limits: {timeoutMs: 120000}, sandbox: ({user: "0"} + $sandbox),
    provider: {image: "shell:1", port: 80, command: ["httpd", "-f", "-p", "80", "-h", "/www", "-r", "realm-\($name)"]}
  }' | curl --silent --fail-with-body 127.0.0.1:4001/v1/spaces/default/functions --json @- || return
  FUNCTION=$2 prints 0 'id -u' || return
  ids=$(grep --files-with-matches --no-messages "realm[-]$2" /proc/[0-9]*/cmdline | sed 's/cmdline/status/' \
    | xargs grep --no-filename --no-messages '^[UG]id:' | cut -f 2- | tr '\t' '\n' | sort -u)
  echo "expected the ID $1, found '$ids'"
  hearth function delete "$2" && [ "$ids" = "$1" ]
}

warns_without_user_namespaces() {
  local limit=/proc/sys/user/max_user_namespaces before status
  before=$(<"$limit")
  echo 0 >"$limit"
  restart && root_is 0 refused && grep 'root on the machine: the sysctl' <(hearth doctor)
  status=$?
  echo "$before" >"$limit"
  restart && return "$status"
}

runs_in_privileged_container() {
  docker run --rm --privileged --user 0 --volume /usr:/usr:ro --volume /etc/alternatives:/etc/alternatives:ro \
    --volume /opt/test:/test:ro --volume /data shell:1 sh -ec '
      hearth node --data-dir /data --set containers.runtime=native --set node.start_timeout=3m &
      hearth ready --wait 2m
      hearth image import /test/image.tar
      hearth function register limit --image shell:1 --contract stdio --memory-mb 64 --timeout-ms 120000 -- cat /sys/fs/cgroup/memory.max
      hearth invoke limit | grep 67108864'
}

use_engine() {
  systemctl start docker && usermod -aG docker hearth && restart && register
}

use_native_runtime() {
  systemctl stop hearth docker.socket docker containerd
  rm -f "$DROP_INS/firewall.conf"
  sed -i /spare_sandboxes/d /etc/hearth/node.toml
  install -D -m 644 /usr/share/hearth/native.conf "$DROP_INS/native.conf"
  restart && logged 'containers run in the native runtime' && register --update
}

# The machine's port 8000 is open in the firewall, so only the node's rules keep containers from it.
use_ufw() {
  ufw default reject routed && ufw allow 8000/tcp && ufw --force enable && ufw status | grep -x 'Status: active'
}

use_firewalld() {
  ufw disable && systemctl start firewalld && firewall-cmd --state
}

network_works() {
  eventually port_is open '$P' && eventually downloads && port_is closed 8000
}

# systemd is not told that the drop-in is gone.
init_cluster() {
  rm "$DROP_INS/native.conf"
  timeout 10m hearth cluster init --advertise 192.0.2.1 --name vm && hearth ready --wait 5m
}

calls_through_tls() {
  hearth invoke echo --timeout 3m | grep called \
    && curl --silent --include --cacert /etc/hearth/ca.pem https://192.0.2.1:4001/v1/cluster | grep '^HTTP/.* 401'
}

recovers_from_snapshot() {
  eventually compgen -G '/var/lib/hearth/etcd-snapshots/*.db' \
    && timeout 10m hearth cluster recover --from /var/lib/hearth/etcd-snapshots/*.db && calls_through_tls
}

check 'the machine is Debian 13' grep -x 'VERSION_ID="13"' /etc/os-release
check 'it has cgroups v2' test -e /sys/fs/cgroup/cgroup.controllers
check 'another machine is set up' make_other_machine
check 'the image is built' make_image
check 'ufw is on' use_ufw
check 'the package is installed, and its service is ready' install_package

check 'engine: the functions are registered' use_engine
check 'engine without the right to set rules: ufw blocks the node' port_is closed '$P'
check '  the node logs a command for ufw' run_logged_command 'ufw blocks'
check '  which lets the function through' port_is open '$P'
check '  that rule is deleted again' ufw --force delete 2
check '  the node logs a command that gives it the right' run_logged_command 'could not be set'
check_function engine
check_restart engine 127.0.0.1:3000 200 127.0.0.1:3000/invoke --json "$CALL"
check_volume engine
check 'the native runtime runs in a privileged container' runs_in_privileged_container

check 'native: the service starts with the drop-in' use_native_runtime
check_function native
check_restart native 127.0.0.1:3000 200 127.0.0.1:3000/invoke --json "$CALL"
check '  a changed address takes effect' changed_address_takes_effect
check_volume native
check 'native: a process is killed beyond the memory limit' is_killed_over_its_memory
check 'native: root in a container is user 1900000000 on the machine' root_is 1900000000 mapped
check '  and user 0 without its user namespace' root_is 0 unmapped '{"userNamespace": false}'
check '  hearth doctor warns if the kernel allows none' warns_without_user_namespaces
check 'ufw is reloaded' ufw reload
check '  the network still works' network_works
check 'firewalld replaces ufw' use_firewalld
check '  the network works' network_works
check '  the node has added its bridge to a zone' eventually logged 'zone trusted of firewalld'
check 'firewalld is reloaded' firewall-cmd --reload
check '  the network works again' network_works

check 'cluster: init turns the node into a cluster' init_cluster
check '  containers run in the native runtime' logged 'containers run in the native runtime'
check '  its function answers with TLS, and only with a token' calls_through_tls
WITHIN=300 check '  its etcd is healthy' eventually sh -c 'hearth cluster machines | grep "voter *healthy"'
check '  init can be repeated' hearth cluster init --advertise 192.0.2.1
check '  it recovers from a snapshot' recovers_from_snapshot
check_restart cluster 192.0.2.1:4001 401 --cacert /etc/hearth/ca.pem https://192.0.2.1:4001/v1/cluster

if [ "$failures" -eq 0 ]; then
  echo 'all checks passed'
else
  journalctl --unit hearth --output cat >/dev/console
  echo "$failures checks failed"
fi
