# One node that keeps its data in a volume. From the folder that holds deploy/:
#
#   install -d -m 700 deploy/secrets
#   echo "GK$(openssl rand -hex 12):$(openssl rand -hex 32)" > deploy/secrets/default_key
#   docker compose -f deploy/docker-compose.single.yml up --build --wait
#
# It serves the bucket `data` at http://127.0.0.1:3904 to that key. Keep the file: a restart needs the same one.
# The folder's mode protects it. Do not restrict the file itself: the container's user is not its owner.
#
# Its metrics are at http://127.0.0.1:3903/metrics; the admin API there needs a token.
#
# The volume is that of the first node in docker-compose.yml: docs/how-to/grow.md explains how to go from one node to three.

services:
  node:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    image: troupe
    environment:
      TROUPE_ADMIN__METRICS_REQUIRE_TOKEN: "false"
      TROUPE_DEFAULT_BUCKET: data
      TROUPE_DEFAULT_KEY_FILE: /run/secrets/default_key
      TROUPE_ALLOW_WORLD_READABLE_SECRETS: "true"
    secrets: [default_key]
    restart: unless-stopped
    stop_grace_period: 20s
    ports:
      - "127.0.0.1:3904:3904"
      - "127.0.0.1:3903:3903"
    volumes:
      - node1:/var/lib/troupe
    healthcheck:
      test: ["CMD", "troupe", "healthcheck"]
      interval: 10s
      timeout: 5s
      retries: 3
      start_period: 30s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

secrets:
  default_key:
    file: ${TROUPE_SECRETS:-./secrets}/default_key

volumes:
  node1:
