#!/usr/bin/env bash
# Brings the compose files up, uses what they promise, and takes everything away again.
#
#   tests/containers/compose.sh             needs the image `troupe`, see docs/how-to/install.md
#   tests/containers/compose.sh FOLDER      the same with a release's files, in its share/troupe
#   tests/containers/compose.sh --parse     only looks at what needs no image
#   tests/containers/compose.sh --bench --only read,insert
#                                           measures the first of three nodes, with arguments of the gateway's benchmark
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
root=$PWD
[ ! -d "${1:-}" ] || cd "$1"

scratch=$(mktemp -d)
export COMPOSE_PROJECT_NAME=troupe-test-$$ TROUPE_SECRETS=$scratch
file=
cleanup() {
    [ -z "$file" ] || compose down --volumes --timeout 20 >"$scratch/down" 2>&1 || cat "$scratch/down" >&2
    rm -rf "$scratch"
}
trap cleanup EXIT

compose() {
    docker compose -f "$file" "$@"
}

fail() {
    echo "$*" >&2
    compose logs --tail 40 >&2 || true
    exit 1
}

# Waits until a command succeeds, for a minute at most.
wait_for() {
    local deadline=$((SECONDS + 60))
    until "$@" >"$scratch/output" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "not within a minute: $*: $(cat "$scratch/output")"
        sleep 0.2
    done
}

# k2v-cli in the container of a service, which speaks to the port there.
k2v() {
    local service=$1
    shift
    compose exec -T -e K2V_ENDPOINT=http://127.0.0.1:3904 -e K2V_BUCKET=data -e AWS_REGION=garage \
        -e AWS_ACCESS_KEY_ID="${key%%:*}" -e AWS_SECRET_ACCESS_KEY="${key##*:}" "$service" k2v-cli "$@"
}

# The metrics of a node, through the port that the compose file publishes.
has_metrics() { # PORT
    curl --silent --show-error --fail --noproxy '*' "http://127.0.0.1:$1/metrics" | grep '^troupe_disk_available_bytes '
}

key=GK$(printf '7%.0s' {1..24}):$(printf '8%.0s' {1..64})

printf '6%.0s' {1..64} >"$scratch/rpc_secret"
printf '5%.0s' {1..64} >"$scratch/garage_token"
echo "$key" >"$scratch/default_key"
printf 'GARAGE_DEFAULT_ACCESS_KEY=%s\nGARAGE_DEFAULT_SECRET_KEY=%s\n' "${key%%:*}" "${key##*:}" >"$scratch/garage.env"
chmod 644 "$scratch"/*
chmod 755 "$scratch"

# Garage's image comes from a registry, which the machines of the tests do not reach: the file is parsed, and what it says of the
# two servers is compared.
beside_garage() {
    file=deploy/docker-compose.garage.yml
    compose config >"$scratch/parsed" || fail "$file is not a compose file"
    local wanted
    for wanted in "TROUPE_GARAGE__FOLLOW: http://s3:3903" "GARAGE_DEFAULT_BUCKET: data" "GARAGE_DEFAULT_ACCESS_KEY: ${key%%:*}" \
        "GARAGE_DEFAULT_SECRET_KEY: '\?${key##*:}'\?" "TROUPE_GARAGE__ADMIN_TOKEN_FILE: /run/secrets/garage_token"; do
        grep -q "$wanted" "$scratch/parsed" || fail "$file does not say '$wanted': $(cat "$scratch/parsed")"
    done
    ! grep -q ' GARAGE_ADMIN_TOKEN' "$scratch/parsed" || fail "$file gives Garage a token that allows everything"
    file=
}

# The commands in the header of each file, without docker: its secrets must be there, in a folder that others cannot enter.
headers() {
    local header folder secret
    for header in deploy/docker-compose{,.single,.garage}.yml; do
        folder=$scratch/${header#deploy/}
        (umask 022 && docker() { echo "$*"; } && eval "$(sed -n "s|deploy/secrets|$folder|;s/^#   //p" "$header")") >/dev/null
        [ "$(stat --format %a "$folder")" = 700 ] || fail "the commands of $header leave secrets readable by all"
        for secret in $(grep -oP 'secrets}/\K[\w.]+' "$header"); do
            [ -s "$folder/$secret" ] || fail "the commands of $header do not make $secret"
        done
    done
}

start_three_nodes() {
    file=deploy/docker-compose.yml
    compose up --detach --no-build
    local node
    for node in node1 node2 node3; do
        wait_for k2v "$node" ls
    done
}

three_nodes() {
    start_three_nodes
    local node
    k2v node1 insert mail first --text hello
    for node in node2 node3; do
        [ "$(k2v "$node" read mail first --raw)" = hello ] || fail "$node does not show what node1 acknowledged"
    done
    local port
    for port in 3903 3913 3923; do
        wait_for has_metrics "$port"
    done
    compose kill node2
    k2v node3 insert mail second --text world
    [ "$(k2v node1 read mail second --raw)" = world ] || fail "node1 does not show what node3 acknowledged"
    compose start node2
    wait_for k2v node2 read mail second --raw
    compose exec -T node2 troupe status
    compose down --volumes --timeout 20
    file=
}

# The commands of the guides behind `<!-- tried in containers: NAME -->`, with this test's secrets.
documented() { # NAME
    "$root/tests/containers/documented.sh" "$1" | sed "s|deploy/secrets|$scratch|g;s|/srv/backups|$scratch/backups|;s#backup\.\(key\|pub\|auth\)#$scratch/&#;s|--wait 1h|--wait 5m|"
}

# `docker`, where `docker compose` may only be there as the older docker-compose, which cannot wait until services are healthy.
docker() {
    if [ "$1" != compose ] || command docker compose version >/dev/null 2>&1; then
        command docker "$@"
    elif [[ "$*" == *" up --wait" ]]; then
        docker-compose "${@:2:$#-2}" --detach --no-build
        wait_for are_healthy
    else
        docker-compose "${@:2}"
    fi
}

are_healthy() {
    local project=label=com.docker.compose.project=$COMPOSE_PROJECT_NAME
    [ -z "$(command docker ps --quiet --filter "$project" --filter health=starting)" ]
}

# From one node to three and back, as the page says.
growth() {
    file=deploy/docker-compose.single.yml
    compose up --detach --no-build
    wait_for k2v node insert mail first --text hello
    eval "$(documented three)"
    file=deploy/docker-compose.yml
    local node
    for node in node1 node2 node3; do
        wait_for k2v "$node" read mail first --raw
        grep -q hello "$scratch/output" || fail "$node does not show what the single node acknowledged: $(cat "$scratch/output")"
    done
    compose kill node1
    wait_for k2v node3 insert mail second --text world
    compose start node1
    wait_for compose exec -T node1 troupe healthcheck
    compose exec -T node1 troupe healthcheck --wait 5m
    eval "$(documented one)"
    unset COMPOSE_FILE
    file=deploy/docker-compose.single.yml
    wait_for k2v node read mail second --raw
    grep -q world "$scratch/output" || fail "the node does not show what three acknowledged: $(cat "$scratch/output")"
    compose down --timeout 20
    # The volumes of all three.
    file=deploy/docker-compose.yml
    compose down --volumes
    file=
}

# A continuous backup brings back an item, a bucket and a site, as the pages say.
backups() {
    file=deploy/docker-compose.yml
    age-keygen -o "$scratch/backup.key"
    age-keygen -y "$scratch/backup.key" >"$scratch/backup.pub"
    docker run --rm --interactive troupe backup auth-key --identity /dev/stdin <"$scratch/backup.key" >"$scratch/backup.auth"
    eval "$(documented back-up)"
    wait_for k2v node1 insert ann first --text hello
    wait_for is_shipped 1
    local before page
    before=$(date --utc +%FT%T.%3NZ)
    eval "$(documented check-backup)"
    for page in restore undelete-bucket lost-site; do
        if [ $page = lost-site ]; then
            k2v node1 insert bob first --text last
            wait_for is_shipped 2
            compose down --volumes --timeout 20
        else
            k2v node1 rm ann first
            [ $page = restore ] || compose exec -T node1 troupe bucket delete data --yes
        fi
        eval "$(documented $page | sed "s/20m ago/$before/")"
        [ "$(k2v node1 read ann first --raw)" = hello ] || fail "docs/how-to/$page.md does not bring the item back"
    done
    unset COMPOSE_FILE
    compose down --volumes --timeout 20
    file=
}

is_shipped() { # ITEMS
    compose exec -T node1 troupe backup restore /backups/first --identity /dev/stdin --bucket data --dry-run -o json \
        <"$scratch/backup.key" | grep "\"unchanged\": $1"
}

single_node() {
    file=deploy/docker-compose.single.yml
    compose up --detach --no-build
    wait_for k2v node insert mail first --text hello
    wait_for has_metrics 3903
    compose kill node
    compose start node
    wait_for k2v node read mail first --raw
    grep -q hello "$scratch/output" || fail "the node does not show what it acknowledged: $(cat "$scratch/output")"
    compose down --volumes --timeout 20
    file=
}

# The load comes from outside of the containers, straight to the first one's address. The long tier replaces cargo's
# subcommand, so that it needs no optimised build.
benchmark() { # ARGUMENTS...
    start_three_nodes
    local address
    address=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$(compose ps --quiet node1)")
    K2V_ENDPOINT=http://$address:3904 K2V_BUCKET=data AWS_REGION=garage AWS_ACCESS_KEY_ID=${key%%:*} \
        AWS_SECRET_ACCESS_KEY=${key##*:} cargo ${TROUPE_TEST_CARGO_BENCH:-bench} --bench gateway -- --running "$@"
}

if [ "${1:-}" = --bench ]; then
    benchmark "${@:2}"
    exit
fi
headers
beside_garage
[ "${1:-}" = --parse ] || {
    single_node
    three_nodes
    growth
    backups
    echo "the compose files of one and of three nodes come up, serve, survive a kill, and follow each other with their data"
}
echo "the compose file of Troupe beside Garage is well-formed"
