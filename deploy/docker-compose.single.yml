# Runs only the first node of docker-compose.yml, with the same volumes, ports and settings. See docs/how-to/compose.md,
# "A single node".

name: troupe

services:
  setup:
    extends: { file: docker-compose.yml, service: setup }

  node1:
    extends: { file: docker-compose.yml, service: node1 }
    environment:
      TROUPE_REPLICATION_FACTOR: "1"
      TROUPE_BOOTSTRAP_PEERS: ""
      TROUPE_BOOTSTRAP_EXPECT: "1"
      TROUPE_K2V_API__PUBLIC_ENDPOINT: http://${CLUSTER_ADDRESS:-127.0.0.1}:${CLUSTER_PORTS:-39}04

volumes:
  secrets:
  markers:
  node1:
