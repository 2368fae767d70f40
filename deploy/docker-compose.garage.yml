# Troupe's K2V beside a Garage that serves S3, for programs that use both: one key, one bucket name, two endpoints. From the
# folder that holds deploy/:
#
#   install -d -m 700 deploy/secrets
#   once() { [ -s "deploy/secrets/$1" ] || "${@:2}" > "deploy/secrets/$1"; }
#   once rpc_secret openssl rand -hex 32
#   once garage.env printf 'GARAGE_DEFAULT_ACCESS_KEY=GK%s\nGARAGE_DEFAULT_SECRET_KEY=%s\n' \
#       "$(openssl rand -hex 12)" "$(openssl rand -hex 32)"
#   docker compose -f deploy/docker-compose.garage.yml up --wait s3
#   once garage_token docker compose -f deploy/docker-compose.garage.yml exec -T s3 /garage admin-token create --quiet troupe \
#       --scope ListKeys,GetKeyInfo,ListKeysInfo,ListBuckets,GetBucketInfo,ListBucketsInfo
#   docker compose -f deploy/docker-compose.garage.yml up --wait
#
# K2V is at http://127.0.0.1:3904, served by Troupe; S3 at http://127.0.0.1:3900, served by Garage (2.3 or newer, which creates
# its first layout, bucket and key automatically). Both know the bucket `data` and the key, in the region `garage`. Manage keys,
# buckets and grants in Garage: Troupe follows within seconds. See docs/how-to/beside-garage.md.
# Troupe's metrics are at http://127.0.0.1:3903/metrics; the admin API there needs a token.
#
# Keep the files: a restart needs the same ones. The folder's mode protects them. Do not restrict the files themselves: the
# containers' users are not their owner. Troupe's token can only read Garage's keys and buckets.

name: troupe-garage

services:
  k2v:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    image: troupe
    pull_policy: never
    command: ["server", "--single-node"]
    environment:
      TROUPE_ADMIN__METRICS_REQUIRE_TOKEN: "false"
      TROUPE_GARAGE__FOLLOW: http://s3:3903
      TROUPE_GARAGE__ADMIN_TOKEN_FILE: /run/secrets/garage_token
      TROUPE_ALLOW_WORLD_READABLE_SECRETS: "true"
    secrets: [garage_token]
    restart: unless-stopped
    stop_grace_period: 20s
    ports: ["127.0.0.1:3904:3904", "127.0.0.1:3903:3903"]
    volumes: ["k2v:/var/lib/troupe"]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  s3:
    image: ${GARAGE_IMAGE:-dxflrs/garage:v2.3.0}
    command: ["/garage", "server", "--single-node", "--default-bucket"]
    environment:
      GARAGE_DEFAULT_BUCKET: data
      GARAGE_RPC_SECRET_FILE: /run/secrets/rpc_secret
      GARAGE_ALLOW_WORLD_READABLE_SECRETS: "true"
    env_file: ["./secrets/garage.env"]
    secrets: [rpc_secret]
    restart: unless-stopped
    ports: ["127.0.0.1:3900:3900"]
    volumes:
      - ./garage.toml:/etc/garage.toml:ro
      - s3-meta:/var/lib/garage/meta
      - s3-data:/var/lib/garage/data
    healthcheck:
      test: ["CMD", "/garage", "status"]
      interval: 10s
      timeout: 5s
      retries: 6
      start_period: 30s

secrets:
  rpc_secret:
    file: ./secrets/rpc_secret
  garage_token:
    file: ./secrets/garage_token

volumes:
  k2v:
  s3-meta:
  s3-data:
