# Runs Troupe for K2V beside a Garage that serves S3. An application that uses both APIs has one access key, one bucket
# name and two endpoints. Run these commands in the directory that contains deploy/:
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
# Troupe serves K2V at http://127.0.0.1:3904, and Garage serves S3 at http://127.0.0.1:3900. Garage must be 2.3 or
# newer, so that it creates its first layout, bucket and key automatically. Both servers have the bucket `data` and the
# same access key, in the region `garage`. Manage keys, buckets and permissions in Garage: Troupe copies each change
# within seconds. See docs/how-to/beside-garage.md. Troupe's metrics are at http://127.0.0.1:3903/metrics. The admin API
# on that port needs a token.
#
# Keep the files in deploy/secrets, because a restart needs the same secrets. The mode of the directory protects them.
# Do not restrict the modes of the files themselves, because the containers run as users who do not own the files. The
# token in garage_token only allows Troupe to read Garage's keys and buckets.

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
    volumes:
      - k2v:/var/lib/troupe
      # The node records here that it has been created, and then fails to start if the disk of its data is not mounted.
      - k2v-marker:/var/tmp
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
  k2v-marker:
  s3-meta:
  s3-data:
