# Runs the whole application. In this directory, run:
#
#   docker compose up --wait
#   docker compose exec proxy account set ann
#
# Put your settings into `.env` beside this file. See README.md.

name: notes

x-confined: &confined
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-troupe: &troupe
  <<: *confined
  image: ${NOTES_TROUPE_IMAGE:-troupe}
  pull_policy: never

x-build: &build
  context: ../..
  dockerfile: examples/notes/Dockerfile
  args:
    NODE_IMAGE: ${NOTES_NODE_IMAGE:-node:22-slim}
    CADDY_IMAGE: ${NOTES_CADDY_IMAGE:-caddy:2}

services:
  # Generates the backend's access key at the first start.
  setup:
    <<: *troupe
    build: { context: ../.., dockerfile: deploy/Dockerfile }
    entrypoint: [make-secrets]
    network_mode: none
    healthcheck: { disable: true }
    volumes: ["secrets:/var/lib/troupe"]

  troupe:
    <<: *troupe
    depends_on:
      setup: { condition: service_completed_successfully }
    env_file: [{ path: .env, required: false }]
    environment:
      TROUPE_DEFAULT_BUCKET: notes
      TROUPE_DEFAULT_KEY_FILE: /secrets/default_key
      TROUPE_ADMIN__PUBLIC_ENDPOINT: http://127.0.0.1:${NOTES_CONSOLE_PORT:-3903}
    ports: ["127.0.0.1:${NOTES_CONSOLE_PORT:-3903}:3903"]
    # The marker keeps the node from starting empty if the disk of its data is not mounted.
    volumes: ["troupe:/var/lib/troupe", "marker:/var/tmp", "secrets:/secrets:ro"]
    restart: unless-stopped
    stop_grace_period: 20s

  backend:
    <<: *confined
    build: { <<: *build, target: backend }
    depends_on:
      troupe: { condition: service_healthy }
    command:
      - sh
      - -c
      - |
        export K2V_URL="k2v://$$(cat /secrets/default_key)@troupe:3904/notes"
        exec node server.js /run/notes/backend.sock
    healthcheck: { test: [CMD, test, -S, /run/notes/backend.sock], interval: 5s, start_period: 60s }
    volumes: ["socket:/run/notes", "secrets:/secrets:ro"]
    restart: unless-stopped
    # As the first process of a container, Node.js would ignore SIGTERM.
    init: true

  # The only service that other machines can reach. Its volume contains the accounts and the certificate.
  proxy:
    build: { <<: *build, target: proxy }
    depends_on:
      backend: { condition: service_healthy }
    environment:
      NOTES_DOMAIN: ${NOTES_DOMAIN:-localhost}
    ports: ["${NOTES_HTTP_PORT:-80}:80", "${NOTES_HTTPS_PORT:-443}:443"]
    volumes:
      - proxy:/data
      - socket:/run/notes
      - ./public:/srv/public:ro
      - ./Caddyfile:/etc/caddy/Caddyfile:ro
      - ./account:/usr/local/bin/account:ro
    restart: unless-stopped

volumes:
  secrets:
  troupe:
  marker:
  socket:
  proxy:
