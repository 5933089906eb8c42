#!/usr/bin/env bash
# Shows what Hearth is: three nodes on one etcd, a function that every node answers for and that stays warm on one of them,
# and what a caller notices when that node is killed. Everything it starts is its own, on free ports, and is stopped at the end.
#
# As root, or where sudo needs no password, the function is a container image that the nodes run by themselves, and the demo has a
# network namespace of its own. Otherwise the function is a process.
#
# usage: scripts/demo.sh [--no-build]
set -euo pipefail
export AWS_EC2_METADATA_DISABLED=true
cd "$(dirname "$0")/.."
source scripts/dev-build.sh
# Settings of the caller's own nodes are not for these.
unset "${!HEARTH_@}"

hearth=${CARGO_TARGET_DIR:-target}/debug/hearth
hello=$PWD/target/examples/bin/hello
nodes=(n1 n2 n3)
declare -A functions_port config_port peer_port pid
etcd_pid=
dir=
# The value of containers.runtime. With `engine` the nodes run no containers, since they are given no engine.
runtime=engine
killed_node=

bold=''
plain=''
if [ -t 1 ]; then
  bold=$'\033[1m'
  plain=$'\033[0m'
fi

step() {
  printf '\n%s== %s%s\n' "$bold" "$*" "$plain"
}

die() {
  printf 'demo: %s\n' "$*" >&2
  local node
  for node in "${nodes[@]}"; do
    [ ! -s "$dir/$node.log" ] || { printf -- '-- the end of the log of %s\n' "$node"; tail -n 8 "$dir/$node.log"; } >&2
  done
  exit 1
}

# Ends what is still running: nodes first, which stop their instances, then etcd.
cleanup() {
  trap '' INT TERM
  # The containers of a killed node go on running until it is back.
  if [ "$runtime" = native ] && [ -n "$killed_node" ]; then
    start_node "$killed_node"
    until_true 15 is_ready "$killed_node" || echo "demo: $killed_node did not come back to stop its container" >&2
    killed_node=
  fi
  local left=("${pid[@]}") deadline=$((SECONDS + 10)) process
  [ ${#left[@]} -eq 0 ] || kill -TERM "${left[@]}" 2>/dev/null || true
  for process in "${left[@]}"; do
    while kill -0 "$process" 2>/dev/null && [ "$SECONDS" -lt "$deadline" ]; do sleep 0.1; done
    kill -KILL "$process" 2>/dev/null || true
  done
  [ -z "$etcd_pid" ] || kill -KILL "$etcd_pid" 2>/dev/null || true
  # The shell's own report of a killed child would be noise.
  wait 2>/dev/null || true
  [ -z "$dir" ] || rm -rf "$dir"
}

# until_true SECONDS CMD...: runs it until it succeeds.
until_true() {
  local deadline=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$deadline" ] || return 1
    sleep 0.05
  done
}

# Ports that nothing listens on, below the range from which the kernel takes ports for outgoing connections.
taken=" "
free_port() {
  local port
  while :; do
    port=$((20000 + RANDOM % 12000))
    case $taken in *" $port "*) continue ;; esac
    grep -qi ":$(printf '%04X' "$port") " /proc/net/tcp /proc/net/tcp6 /proc/net/udp /proc/net/udp6 2>/dev/null || break
  done
  taken+="$port "
  REPLY=$port
}

get() {
  curl --silent --fail --max-time 5 "$@"
}

start_etcd() {
  local client peer
  free_port && client=$REPLY
  free_port && peer=$REPLY
  etcd_url=http://127.0.0.1:$client
  etcd --name demo --data-dir "$dir/etcd" --listen-client-urls "$etcd_url" --advertise-client-urls "$etcd_url" \
    --listen-peer-urls "http://127.0.0.1:$peer" --initial-advertise-peer-urls "http://127.0.0.1:$peer" \
    --initial-cluster "demo=http://127.0.0.1:$peer" >"$dir/etcd.log" 2>&1 &
  etcd_pid=$!
  until_true 15 get "$etcd_url/health" || { tail -n 8 "$dir/etcd.log" >&2; die "etcd did not start"; }
  echo "etcd   $etcd_url"
}

start_node() {
  local node=$1 events
  free_port && functions_port[$node]=$REPLY
  free_port && config_port[$node]=$REPLY
  free_port && events=$REPLY
  free_port && peer_port[$node]=$REPLY
  # A container engine that is there is left alone. With 64 processors, other load of the machine does not move the function.
  HEARTH_CONTAINERS__RUNTIME=$runtime HEARTH_NODE__PROCESSORS=64 "$hearth" node --name "$node" --data-dir "$dir/$node" \
    --etcd "$etcd_url" --seed "127.0.0.1:${peer_port[n1]}" \
    --cluster-secret-file "$dir/secret" --functions-listen "127.0.0.1:${functions_port[$node]}" \
    --events-listen "127.0.0.1:$events" --config-listen "127.0.0.1:${config_port[$node]}" \
    --peer-listen "127.0.0.1:${peer_port[$node]}" --docker-host "unix://$dir/none.sock" --allow-process \
    >"$dir/$node.log" 2>&1 &
  pid[$node]=$!
  disown
}

is_ready() {
  get "http://127.0.0.1:${config_port[$1]}/v1/ready"
}

has_exited() {
  ! kill -0 "${pid[$1]}" 2>/dev/null
}

is_ready_or_has_exited() {
  is_ready "$1" || has_exited "$1"
}

# A node that is set to the native runtime exits if the machine cannot run containers.
start_first_node() {
  start_node n1
  until_true 15 is_ready_or_has_exited n1 || die "n1 did not become ready"
  if [ "$runtime" = native ] && has_exited n1; then
    echo "n1 cannot run containers here: $(tail -n 1 "$dir/n1.log")"
    runtime=engine
    start_node n1
  fi
}

# Runs this script again as root in a new network namespace, which takes the nodes' bridges and firewall rules with it when it
# ends. Returns if that is not allowed.
isolate() {
  local unshare=(unshare --net)
  [ "$(id -u)" -eq 0 ] || unshare=(sudo --non-interactive "${unshare[@]}")
  "${unshare[@]}" ip link set lo up 2>/dev/null || return 0
  echo "going on in a network namespace: ${unshare[*]}"
  exec "${unshare[@]}" env "PATH=$PATH" "CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}" scripts/demo.sh --isolated
}

sees_all() {
  local cluster node
  cluster=$(get "http://127.0.0.1:${config_port[$1]}/v1/cluster")
  for node in "${nodes[@]}"; do [[ $cluster == *"\"$node\""* ]] || return 1; done
}

header() {
  sed -n "s/^$1: *\([^\r]*\)\r*$/\1/Ip" "$dir/head" | tail -n 1
}

# invoke NODE NAME: calls the function through a node and prints the answer in a line. REPLY is the node where it ran.
invoke() {
  local node=$1 status seconds result
  read -r status seconds < <(
    curl --silent --max-time 20 --dump-header "$dir/head" --output "$dir/body" --write-out '%{http_code} %{time_total}\n' \
      --header 'content-type: application/json' --data "{\"function_name\":\"hello\",\"payload\":{\"name\":\"$2\"}}" \
      "http://127.0.0.1:${functions_port[$node]}/invoke" || true
  )
  result=$(sed 's/^{"message":"Function invoked successfully","result":\(.*\)}$/\1/' "$dir/body")
  REPLY=$(header x-hearth-node)
  printf 'through %s: %s %s   ran on %s (%s, %s) in %d ms\n' "$node" "$status" "$result" "$REPLY" \
    "$(header x-hearth-start)" "$(header x-hearth-route)" "$(awk -v s="$seconds" 'BEGIN { print int(s * 1000 + 0.5) }')"
  [ "$status" = 200 ]
}

announce() {
  cat <<'TEXT'
The demo installs what is missing of these packages: gcc, protobuf-compiler, etcd-server, curl, iptables and iproute2.
It starts no service. Without root or sudo, it unpacks protoc, etcd and curl into target/tools instead.
It then builds a small node, without plugins and cloud providers: about 11 minutes on two cores, and 2.0 GB in target/.
The demo itself runs for 10 seconds.
TEXT
}

case ${1:-} in
  '')
    announce
    scripts/deps.sh build demo
    step "Building"
    scripts/examples.sh hello &
    build_small_node
    wait $!
    isolate
    ;;
  --no-build) isolate ;;
  --isolated)
    ip link set lo up
    runtime=native
    ;;
  *) die "the argument is '$1', expected none or --no-build" ;;
esac
built=$SECONDS

trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
dir=$(mktemp -d /tmp/hearth-demo-XXXXXX)
head -c 32 /dev/urandom | base64 >"$dir/secret"

step "Starting etcd and the nodes ${nodes[*]}"
start_etcd
start_first_node
for node in "${nodes[@]:1}"; do start_node "$node"; done
for node in "${nodes[@]}"; do
  until_true 15 is_ready "$node" || die "$node did not become ready"
  until_true 15 sees_all "$node" || die "$node does not see all of ${nodes[*]}"
  echo "$node     http://127.0.0.1:${functions_port[$node]}/invoke   pid ${pid[$node]}, sees ${nodes[*]}"
done

if [ "$runtime" = native ]; then
  step "Importing the image hello:demo on each node: no Docker and no registry"
  scripts/image-archive.sh "$hello" hello:demo >"$dir/hello.tar"
  for node in "${nodes[@]}"; do
    # The caller's own contexts and logins are not for these nodes.
    XDG_CONFIG_HOME=$dir "$hearth" image import "$dir/hello.tar" --api "http://127.0.0.1:${config_port[$node]}" \
      || die "$node refused the image"
  done
  step "Registering the function hello through n1: a container of that image"
  record='{"functionId":"hello","type":"container","provider":{"image":"hello:demo"},"limits":{"concurrency":16}}'
else
  step "Registering the function hello through n1: a local command, since this demo may not run containers here"
  record="{\"functionId\":\"hello\",\"type\":\"process\",\"provider\":{\"command\":[\"$hello\"],\"env\":{\"HOST\":\"127.0.0.1\"}},\"limits\":{\"concurrency\":16}}"
fi
echo "$record"
curl --silent --show-error --fail-with-body --max-time 10 --output "$dir/body" --header 'content-type: application/json' \
  --data "$record" "http://127.0.0.1:${config_port[n1]}/v1/spaces/default/functions" || die "n1 refused it: $(cat "$dir/body")"
for node in "${nodes[@]}"; do
  until_true 5 get "http://127.0.0.1:${config_port[$node]}/v1/spaces/default/functions/hello" || die "$node does not know it"
done

step "Calling it through n1: the first call starts an instance"
invoke n1 Ada || die "the call failed"

# Nodes tell each other what is warm five times a second.
sleep 1
step "Calling it through every node: it runs where it is warm"
for node in "${nodes[@]}" "${nodes[@]}"; do invoke "$node" Ada || die "the call failed"; done
warm=$REPLY
[ -n "${pid[$warm]:-}" ] || die "the answer names no node of this cluster: '$warm'"

step "Killing $warm, where it is warm: kill -9 ${pid[$warm]}"
killed=$(date +%s%N)
kill -KILL "${pid[$warm]}"
killed_node=$warm
unset "pid[$warm]"
others=()
for node in "${nodes[@]}"; do [ "$node" = "$warm" ] || others+=("$node"); done

step "Going on at once, through ${others[*]}"
deadline=$((SECONDS + 10))
until invoke "${others[0]}" Grace; do
  [ "$SECONDS" -lt "$deadline" ] || die "no success within 10 s of the kill"
done
echo "that answer came $((($(date +%s%N) - killed) / 1000000)) ms after the kill"
for node in "${others[1]}" "${others[@]}"; do invoke "$node" Grace || die "the call failed"; done

step "Stopping all of it"
cleanup
dir=
pid=()
etcd_pid=
echo "nothing is left running; this took $((SECONDS - built)) s after the build"

step "Next steps"
cat <<TEXT
Put this build of Hearth on your PATH, in each terminal that you use:

  export PATH="$PWD/target/tools/bin:\$PATH:$(realpath "$(dirname "$hearth")")"

Then follow one of these pages. You need no root or Docker to start.

  docs/get-started/tutorial.md    run a Django app, and add a job, a schedule and a secret
  docs/get-started/failover.md    start three nodes and kill one yourself
TEXT
