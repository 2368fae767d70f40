# Adds a continuous backup to the three nodes of docker-compose.yml: see docs/how-to/back-up.md. The single node of
# docker-compose.single.yml takes the same two lines.
#
# The folder is the host's and not a volume, so that `docker compose down --volumes` leaves the backups.

x-backup: &backup
  env_file: ["${TROUPE_SECRETS:-./secrets}/backup.env"]
  volumes: ["${TROUPE_BACKUPS:-/srv/backups}:/backups"]

services:
  node1: *backup
  node2: *backup
  node3: *backup
