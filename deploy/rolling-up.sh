#!/bin/sh
# Applies a new image or new settings to the compose cluster in this script's directory. Runs `docker compose up` for
# one node at a time, so that the other nodes keep serving requests. Stops at the first node that does not become
# healthy again.
set -eu
cd "$(dirname "$0")"
exec </dev/null

healthcheck() { # NODE [OPTION...]
    service=$1
    shift
    docker compose exec -T "$service" troupe healthcheck "$@"
}

# Restarts the node if its /backups is no longer the host's backup directory. A container keeps the directory that it
# was started with, even after the host has mounted a disk at that path.
follow_backup_folder() { # NODE
    container=$(docker compose ps --quiet "$1") || return
    image=$(docker inspect --format '{{.Image}}' "$container") || return
    seen=$(docker exec "$container" stat --format %d:%i /backups 2>/dev/null)
    present=$(docker run --rm --network none --volumes-from "$container:ro" --entrypoint stat "$image" \
        --format %d:%i /backups 2>/dev/null)
    [ -n "$present" ] && [ "$seen" != "$present" ] || return 0

    echo "$1: restarting, because the folder of the backups was replaced"
    docker compose restart "$1" && docker compose up --wait "$1"
}

services=$(docker compose config --services)
nodes=$(echo "$services" | grep '^node' | sort)

# Update unhealthy nodes first. Restarting them costs no availability, and the change may be the fix that they need.
for node in $nodes; do
    healthcheck "$node" 2>/dev/null || docker compose up --detach "$node"
done

for node in $nodes; do
    echo "$node: waiting until all replicas are up"
    if ! healthcheck "$node" --wait 5m || ! docker compose up --wait "$node" || ! follow_backup_folder "$node"; then
        docker compose logs --tail 5 "$node" >&2
        echo "error: stopped at $node. Remove the cause, and run this again" >&2
        exit 1
    fi
done

healthcheck "$node" --wait 5m
echo "All nodes are up to date."
