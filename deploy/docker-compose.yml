# Three nodes in three zones, each with a copy of everything. From the folder that holds deploy/:
#
#   install -d -m 700 deploy/secrets
#   openssl rand -hex 32 > deploy/secrets/rpc_secret
#   echo "GK$(openssl rand -hex 12):$(openssl rand -hex 32)" > deploy/secrets/default_key
#   docker compose -f deploy/docker-compose.yml up --build --wait
#
# The nodes find each other, create the first layout from the zones and capacities below, and then the bucket `data` and
# the key. Each node serves all of it, at http://127.0.0.1:3904, :3914 and :3924. A client library that is given all
# three fails over when one is down: K2V_ENDPOINT=http://127.0.0.1:3904,http://127.0.0.1:3914,http://127.0.0.1:3924
# Their metrics are at http://127.0.0.1:3903/metrics, :3913 and :3923; the admin API there needs a token.
#
# Keep the two files: a restart needs the same ones. The folder's mode protects them. Do not restrict the files
# themselves: the containers' user is not their owner.

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  image: troupe
  command: ["server"]
  restart: unless-stopped
  stop_grace_period: 20s
  secrets: [rpc_secret, default_key]
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: ["CMD", "troupe", "healthcheck"]
    interval: 5s
    timeout: 5s
    retries: 12
    start_period: 60s

x-environment: &environment
  TROUPE_REPLICATION_FACTOR: "3"
  TROUPE_RPC_BIND_ADDR: "0.0.0.0:3901"
  TROUPE_ADMIN__METRICS_REQUIRE_TOKEN: "false"
  TROUPE_RPC_SECRET_FILE: /run/secrets/rpc_secret
  TROUPE_DEFAULT_KEY_FILE: /run/secrets/default_key
  TROUPE_ALLOW_WORLD_READABLE_SECRETS: "true"
  TROUPE_DEFAULT_BUCKET: data
  TROUPE_BOOTSTRAP_PEERS: node1:3901,node2:3901,node3:3901
  TROUPE_BOOTSTRAP_EXPECT: "3"
  TROUPE_CAPACITY: "${TROUPE_CAPACITY:-10G}"

services:
  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *environment
      TROUPE_ZONE: zone1
      TROUPE_RPC_PUBLIC_ADDR: node1:3901
    ports: ["127.0.0.1:3904:3904", "127.0.0.1:3903:3903"]
    volumes: ["node1:/var/lib/troupe"]
  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *environment
      TROUPE_ZONE: zone2
      TROUPE_RPC_PUBLIC_ADDR: node2:3901
    ports: ["127.0.0.1:3914:3904", "127.0.0.1:3913:3903"]
    volumes: ["node2:/var/lib/troupe"]
  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *environment
      TROUPE_ZONE: zone3
      TROUPE_RPC_PUBLIC_ADDR: node3:3901
    ports: ["127.0.0.1:3924:3904", "127.0.0.1:3923:3903"]
    volumes: ["node3:/var/lib/troupe"]

secrets:
  rpc_secret:
    file: ${TROUPE_SECRETS:-./secrets}/rpc_secret
  default_key:
    file: ${TROUPE_SECRETS:-./secrets}/default_key

volumes:
  node1:
  node2:
  node3:
