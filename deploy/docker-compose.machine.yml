# Runs one node of a cluster that spans three machines. Put the node's address, its peers and the secrets into `.env`
# beside this file. See docs/how-to/compose.md, "Three machines".

name: troupe-machine

services:
  node:
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    image: ${CLUSTER_IMAGE:-troupe}
    pull_policy: never
    command: [server]
    # Use the host's network, so that the machine's firewall applies. Ports published by Docker would bypass it.
    network_mode: host
    env_file: [.env]
    environment:
      TROUPE_REPLICATION_FACTOR: ${TROUPE_REPLICATION_FACTOR:-3}
      TROUPE_BOOTSTRAP_EXPECT: ${TROUPE_BOOTSTRAP_EXPECT:-3}
      TROUPE_DEFAULT_BUCKET: ${TROUPE_DEFAULT_BUCKET:-data}
      TROUPE_ZONE: ${TROUPE_ZONE:-$CLUSTER_ADDRESS}
      TROUPE_RPC_BIND_ADDR: ${CLUSTER_ADDRESS:?put the address of this machine into .env}:3901
      TROUPE_ADMIN__API_BIND_ADDR: ${CLUSTER_ADDRESS}:3903
      TROUPE_K2V_API__API_BIND_ADDR: ${CLUSTER_ADDRESS}:3904
    volumes:
      - node:/var/lib/troupe
      # The node records here that it has been created, and then fails to start if the disk of its data is not mounted.
      - marker:/var/tmp
      - ${CLUSTER_BACKUPS:-/dev/null}:/backups
    restart: unless-stopped
    stop_grace_period: 20s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

volumes:
  node:
  marker:
