# etcd and three nodes on one machine, sharing its container engine. `scripts/compose-up.sh` makes the image, the secrets in .dev/ and
# starts this; `docker-compose -f docker-compose.cluster.yml down` stops it.
#
#   DOCKER_SOCKET      the engine's socket (/var/run/docker.sock)
#   HEARTH_ETCD_IMAGE  another etcd; scripts/etcd-image.sh makes hearth-etcd:latest from the system's where no registry is at hand
#   HEARTH_BIND        the address that clients reach the nodes at (127.0.0.1)
#   HEARTH_USER        the nodes' user and group; it owns .dev/ (65532:65532)
#   DOCKER_GROUP       the group that may use the engine's socket (0)
#   COMPOSE_PROFILES   `monitoring` adds Prometheus at 127.0.0.1:9090 and Grafana at 127.0.0.1:3300, with the files of deploy/
version: "3.8"

x-node: &node
  image: hearth:latest
  # Nodes reach function containers at their bridge addresses, so they live in the machine's network, each with ports of its own.
  network_mode: host
  user: ${HEARTH_USER:-65532:65532}
  group_add: ["${DOCKER_GROUP:-0}"]
  restart: unless-stopped
  environment:
    # The image cannot set the container firewall. This accepts that function containers can reach etcd, which has no
    # password, and every other service of this machine. Give accounts only to people whom you would make admins.
    HEARTH_CONTAINERS__REQUIRE_FIREWALL: "false"
  # A node waits up to 15 minutes for running jobs and calls, and then drains for 30 s. An idle one stops at once.
  stop_grace_period: 16m
  depends_on: [etcd]

services:
  etcd:
    image: ${HEARTH_ETCD_IMAGE:-quay.io/coreos/etcd:v3.5.21}
    network_mode: host
    restart: unless-stopped
    command:
      - etcd
      - --name=etcd
      - --data-dir=/etcd-data
      - --listen-client-urls=http://127.0.0.1:2379
      - --advertise-client-urls=http://127.0.0.1:2379
      - --listen-peer-urls=http://127.0.0.1:2380
      - --initial-advertise-peer-urls=http://127.0.0.1:2380
      - --initial-cluster=etcd=http://127.0.0.1:2380
      - --snapshot-count=10000
    volumes:
      - etcd:/etcd-data

  n1:
    <<: *node
    command:
      - node
      - --name=n1
      - --data-dir=${PWD}/.dev/n1
      - --etcd=http://127.0.0.1:2379
      - --seed=127.0.0.1:7400
      - --seed=127.0.0.1:7410
      - --cluster-secret-file=${PWD}/.dev/cluster-secret
      - --functions-listen=${HEARTH_BIND:-127.0.0.1}:3000
      - --events-listen=${HEARTH_BIND:-127.0.0.1}:4000
      - --config-listen=${HEARTH_BIND:-127.0.0.1}:4001
      - --peer-listen=127.0.0.1:7400
      - --auth=required
      - --admin-token-file=${PWD}/.dev/admin-token
    volumes: &volumes
      - ${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock
      # The same path inside and outside: a path that a node gives to the engine is one of the machine.
      - ${PWD}/.dev:${PWD}/.dev
      # Files of functions' secrets, in memory.
      - /dev/shm:/dev/shm
    healthcheck:
      test: [CMD, /hearth, ready, --api, "http://${HEARTH_BIND:-127.0.0.1}:4001"]
      interval: 2s
      timeout: 5s

  n2:
    <<: *node
    command:
      - node
      - --name=n2
      - --data-dir=${PWD}/.dev/n2
      - --etcd=http://127.0.0.1:2379
      - --seed=127.0.0.1:7400
      - --seed=127.0.0.1:7410
      - --cluster-secret-file=${PWD}/.dev/cluster-secret
      - --functions-listen=${HEARTH_BIND:-127.0.0.1}:3010
      - --events-listen=${HEARTH_BIND:-127.0.0.1}:4010
      - --config-listen=${HEARTH_BIND:-127.0.0.1}:4011
      - --peer-listen=127.0.0.1:7410
      - --auth=required
      - --admin-token-file=${PWD}/.dev/admin-token
    volumes: *volumes
    healthcheck:
      test: [CMD, /hearth, ready, --api, "http://${HEARTH_BIND:-127.0.0.1}:4011"]
      interval: 2s
      timeout: 5s

  n3:
    <<: *node
    command:
      - node
      - --name=n3
      - --data-dir=${PWD}/.dev/n3
      - --etcd=http://127.0.0.1:2379
      - --seed=127.0.0.1:7400
      - --seed=127.0.0.1:7410
      - --cluster-secret-file=${PWD}/.dev/cluster-secret
      - --functions-listen=${HEARTH_BIND:-127.0.0.1}:3020
      - --events-listen=${HEARTH_BIND:-127.0.0.1}:4020
      - --config-listen=${HEARTH_BIND:-127.0.0.1}:4021
      - --peer-listen=127.0.0.1:7420
      - --auth=required
      - --admin-token-file=${PWD}/.dev/admin-token
    volumes: *volumes
    healthcheck:
      test: [CMD, /hearth, ready, --api, "http://${HEARTH_BIND:-127.0.0.1}:4021"]
      interval: 2s
      timeout: 5s

  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v3.5.0
    network_mode: host
    # The owner of the token.
    user: ${HEARTH_USER:-65532:65532}
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:9090
    volumes:
      - ./deploy/prometheus:/etc/prometheus:ro
      - ./.dev/admin-token:/run/secrets/hearth-token:ro
      - ./.dev/prometheus:/prometheus

  grafana:
    profiles: [monitoring]
    image: grafana/grafana:12.1.0
    network_mode: host
    restart: unless-stopped
    depends_on: [prometheus]
    environment:
      GF_SERVER_HTTP_ADDR: 127.0.0.1
      # Its default port is that of the functions API.
      GF_SERVER_HTTP_PORT: "3300"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/cluster.json
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana

volumes:
  grafana:
  etcd:
