#!/bin/sh
# `docker compose up`, one node at a time, so that the others serve. It applies a new image or new
# settings to the cluster of its own folder, and ends at the first node that does not come back.
set -eu
cd "$(dirname "$0")"
exec </dev/null

healthcheck() { # NODE [OPTION...]
    service=$1
    shift
    docker compose exec -T "$service" troupe healthcheck "$@"
}

services=$(docker compose config --services)
nodes=$(echo "$services" | grep '^node' | sort)

# Nodes that do not serve go first. That costs nothing, and the change may be what they need.
for node in $nodes; do
    healthcheck "$node" 2>/dev/null || docker compose up --detach "$node"
done

for node in $nodes; do
    echo "$node: waiting until all replicas are up"
    if ! healthcheck "$node" --wait 5m || ! docker compose up --wait "$node"; then
        docker compose logs --tail 5 "$node" >&2
        echo "error: stopped at $node. Remove the cause, and run this again" >&2
        exit 1
    fi
done

healthcheck "$node" --wait 5m
echo "All nodes are up to date."
