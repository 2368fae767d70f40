# Runs three nodes in three zones. Each node stores a replica of all data.
#
#   docker compose -f deploy/docker-compose.yml up --wait
#   docker compose -f deploy/docker-compose.yml exec node1 client-settings
#
# Put your settings, including those for backups, into `.env` beside this file. See docs/how-to/compose.md.

name: troupe

x-container: &container
  image: ${CLUSTER_IMAGE:-troupe}
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  command: [server]
  depends_on:
    setup: { condition: service_completed_successfully }
  env_file: [{ path: .env, required: false }]
  restart: unless-stopped
  stop_grace_period: 20s
  healthcheck: &healthcheck
    test: [CMD, troupe, healthcheck]
    interval: 5s
    # `troupe healthcheck` times out after 20 s, and on a busy machine it can take several seconds to start.
    timeout: 30s
    retries: 12
    start_period: 60s

x-environment: &environment
  TROUPE_REPLICATION_FACTOR: ${TROUPE_REPLICATION_FACTOR:-3}
  TROUPE_CAPACITY: ${TROUPE_CAPACITY:-10G}
  TROUPE_BOOTSTRAP_PEERS: node1:3901,node2:3901,node3:3901
  TROUPE_BOOTSTRAP_EXPECT: ${TROUPE_BOOTSTRAP_EXPECT:-3}
  TROUPE_RPC_BIND_ADDR: 0.0.0.0:3901
  TROUPE_RPC_SECRET_FILE: ${TROUPE_RPC_SECRET_FILE-/secrets/rpc_secret}
  TROUPE_DEFAULT_KEY_FILE: /secrets/default_key
  # The secrets are world-readable so that the nodes can run as any `user:`. On the host, only the user that runs Docker
  # can access a volume.
  TROUPE_ALLOW_WORLD_READABLE_SECRETS: "true"
  TROUPE_DEFAULT_BUCKET: ${TROUPE_DEFAULT_BUCKET:-data}
  TROUPE_ADMIN__METRICS_REQUIRE_TOKEN: ${TROUPE_ADMIN__METRICS_REQUIRE_TOKEN:-false}
  TROUPE_K2V_API__PUBLIC_ENDPOINT: "\
    http://${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}04,\
    http://${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}14,\
    http://${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}24"

x-mounts:
  - &secrets secrets:/secrets:ro
  # Each node records here that it has been created. If the disk of its data is not mounted, the node then fails to
  # start instead of creating an empty cluster.
  - &markers markers:/var/tmp
  # Backups go to a directory of the host, if one is set. They are not in a volume, because `down --volumes` would
  # delete them.
  - &backups ${CLUSTER_BACKUPS:-/dev/null}:/backups

services:
  # Generates the secrets at the first start. Only this service builds the image, because concurrent builds of the same
  # tag conflict.
  setup:
    <<: *container
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    entrypoint: [make-secrets, "644"]
    network_mode: none
    healthcheck: { disable: true }
    # A new volume inherits the mode of its mount point. Mounted at /tmp, the volume is writable by any `user:`.
    volumes: ["secrets:/tmp"]
    working_dir: /tmp
    tmpfs: [/var/lib/troupe]

  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *environment
      TROUPE_ZONE: zone1
      TROUPE_CREATED_MARKER: /var/tmp/node1
      TROUPE_RPC_PUBLIC_ADDR: node1:3901
      TROUPE_ADMIN__PUBLIC_ENDPOINT: http://127.0.0.1:${CLUSTER_PORTS:-39}03
    ports:
      - ${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}04:3904
      - 127.0.0.1:${CLUSTER_PORTS:-39}03:3903
    volumes: ["node1:/var/lib/troupe", *secrets, *markers, *backups]

  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      TROUPE_ZONE: zone2
      TROUPE_CREATED_MARKER: /var/tmp/node2
      TROUPE_RPC_PUBLIC_ADDR: node2:3901
      TROUPE_ADMIN__PUBLIC_ENDPOINT: http://127.0.0.1:${CLUSTER_PORTS:-39}13
    ports:
      - ${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}14:3904
      - 127.0.0.1:${CLUSTER_PORTS:-39}13:3903
    volumes: ["node2:/var/lib/troupe", *secrets, *markers, *backups]

  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      TROUPE_ZONE: zone3
      TROUPE_CREATED_MARKER: /var/tmp/node3
      TROUPE_RPC_PUBLIC_ADDR: node3:3901
      TROUPE_ADMIN__PUBLIC_ENDPOINT: http://127.0.0.1:${CLUSTER_PORTS:-39}23
    ports:
      - ${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}24:3904
      - 127.0.0.1:${CLUSTER_PORTS:-39}23:3903
    volumes: ["node3:/var/lib/troupe", *secrets, *markers, *backups]

  node4:
    <<: *node
    profiles: [node4]
    # This node also counts as healthy while it has no role yet, so that `up --wait` returns.
    healthcheck:
      <<: *healthcheck
      test: troupe healthcheck || case $$(troupe status) in *"this node has no role"*) ;; *) exit 1; esac
    hostname: node4
    environment:
      <<: *environment
      TROUPE_ZONE: zone4
      TROUPE_CREATED_MARKER: /var/tmp/node4
      TROUPE_RPC_PUBLIC_ADDR: node4:3901
      TROUPE_ADMIN__PUBLIC_ENDPOINT: http://127.0.0.1:${CLUSTER_PORTS:-39}33
    ports:
      - ${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}34:3904
      - 127.0.0.1:${CLUSTER_PORTS:-39}33:3903
    volumes: ["node4:/var/lib/troupe", *secrets, *markers, *backups]

volumes:
  secrets:
  markers:
  node1:
  node2:
  node3:
  node4:
