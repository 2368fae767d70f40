#!/usr/bin/env bash
# Follows docs/how-to/compose.md in a copy of deploy/, and cleans up afterwards. It runs each code block twice, each
# time in a new shell. It needs the image `troupe`: see docs/how-to/install.md.
#
#   tests/deploy/containers/compose.sh             all scenarios
#   tests/deploy/containers/compose.sh FOLDER      the same with the files in a release's share/troupe
#   tests/deploy/containers/compose.sh . growth    only these scenarios
#   tests/deploy/containers/compose.sh --bench --only read,insert
#                                           measures the first of three nodes, with arguments of the gateway's benchmark
set -euo pipefail
exec </dev/null
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../..")
files=$root
[ ! -d "${1:-}" ] || { files=$(realpath "$1") && shift; }

scratch=$(mktemp -d)
name=troupe-test-$$
export DOCKER_CONFIG=${DOCKER_CONFIG:-$HOME/.docker}
unset "${!COMPOSE_@}" "${!CLUSTER_@}"

main() {
    local story
    trap cleanup EXIT
    if [ "${1:-}" = --bench ]; then
        benchmark "${@:2}"
        return
    fi

    [ $# -gt 0 ] || set -- beside_garage first_week growth other_user backup_keys three_machines
    for story; do
        enter "$story"
        "$story"
        remove_clusters
        echo "compose: $story passed"
    done
}

first_week() {
    local settings step
    [ "$(grep -c '^ *build:' "$root/deploy/docker-compose.yml")" = 1 ] || fail "builds of one tag collide"
    (cd .. && eval "$(grep '^docker compose ' "$root/README.md")") >"$scratch/output" 2>&1 || fail "the README's commands"
    settings=$(grep '^export ' "$scratch/output")

    for step in connect refused_backups back_up restore returned_folder wrong_setting upgrade fourth_node second_cluster \
        restart without_fourth_node lost_site; do
        echo "compose: $step"
        "$step"
    done
}

connect() {
    local n link
    follow start connect client
    for n in 1 2 3; do
        link=$(on "node$n" troupe console -q)
        signs_in "$link" || fail "node$n: $link does not sign in"
        [ "$(http_status "${link%/console/*}/metrics")" = 200 ] || fail "node$n has no metrics"
    done

    quietly docker compose kill node1
    expect_item apple red
    follow start
}

refused_backups() {
    local before
    install -D -t "$scratch/without-age" "$(command -v dirname)"
    before=$(stat --format %u "$scratch"/without-age{,/dirname} && ls -A)

    expect_refusal "age-keygen is missing" env PATH="$scratch/without-age" ./start-backups.sh "$scratch"/{backups,key}
    expect_refusal "must be an empty folder" ./start-backups.sh "$scratch"/{without-age,key}
    expect_refusal "must be an empty folder" ./start-backups.sh "$scratch"/{without-age/dirname,key}
    [ "$(stat --format %u "$scratch"/without-age{,/dirname} && ls -A)" = "$before" ] || fail "a refused backup has changed something"
}

back_up() {
    follow back-up
    wait_for is_backed_up 1
    follow check-backup
    [ "$(stat --format %a .env)" = 600 ] || fail "others can read the secret in .env"
    ! grep -rl AGE-SECRET-KEY .. || fail "the private key lies among the source"
}

restore() {
    local before
    before=$(date --utc +%FT%T.%3NZ)
    k2v rm fruit apple
    follow restore
    expect_item apple red
}

# As after a boot without the disk of the backups, which is mounted later.
returned_folder() {
    local n
    mv "$scratch"/backups{,-away}
    quietly docker compose restart node{1,2,3}
    rmdir "$scratch/backups"
    mv "$scratch"/backups{-away,}

    quietly ./rolling-up.sh
    for n in 1 2 3; do
        on "node$n" test -d /backups/current || fail "node$n does not see the backups"
    done
    wait_for is_backed_up 1
}

wrong_setting() {
    local others
    others=$(started node2 node3)
    echo TROUPE_DURABILITY=perhaps >>.env
    ! ./rolling-up.sh >"$scratch/output" 2>&1 || fail "a node that does not start goes unnoticed"
    grep -q TROUPE_DURABILITY "$scratch/output" || fail "the cause is not shown"
    expect_item apple red

    sed -i /TROUPE_DURABILITY/d .env
    quietly ./rolling-up.sh
    [ "$(started node2 node3)" = "$others" ] || fail "a wrong setting has stopped more than one node"
}

# A client counts throughout, and no call may fail.
upgrade() {
    docker tag troupe "$name:next"
    # shellcheck disable=SC2016
    quietly client --detach --name "$name-counter" --entrypoint sh troupe -ec \
        'n=0; until [ -e stop ]; do k2v-cli incr visits all >/dev/null; n=$((n + 1)); sleep 0.2; done; echo $n'
    follow upgrade
    [ "$(docker compose ps --format '{{.Image}}' | sort -u)" = "$name:next" ] || fail "a node has the old image"

    docker exec "$name-counter" touch stop || true
    [ "$(docker wait "$name-counter")" = 0 ] || fail "a call failed: $(docker logs "$name-counter" 2>&1)"
    [ "$(k2v get visits all)" = "$(docker logs "$name-counter")" ] || fail "the count is wrong"
}

fourth_node() {
    follow fourth-node
    [[ $(on node4 troupe health) =~ Storage\ nodes\ up:?\ +4\ of\ 4 ]] || fail "node4 stores nothing"
}

without_fourth_node() {
    local others
    follow without-fourth-node
    [[ $(on node1 troupe health) =~ Storage\ nodes\ up:?\ +3\ of\ 3 ]] || fail "node4 still has a role"
    ! docker volume ls --quiet --filter "name=$name-" | grep node4 || fail "a later fourth node would start with the old store"
    expect_item plum blue

    others=$(started)
    follow start
    [ "$(started)" = "$others" ] || fail "the next start has replaced all nodes at once"
}

second_cluster() {
    local first
    first=$(started)
    follow second-cluster
    (
        cd "$scratch/$name-second"
        settings=$(on node1 client-settings)
        k2v set fruit apple green
        quietly docker compose down --volumes
    )
    [ "$(started)" = "$first" ] || fail "the second cluster has restarted the first"
    expect_item apple red
}

# The README's command, from another folder, keeps the secrets and the backups.
restart() {
    quietly docker compose down
    (cd .. && quietly docker compose -f deploy/docker-compose.yml up --wait)
    [ "$(on node4 client-settings)" = "$settings" ] || fail "the secrets were made again"
    k2v set fruit plum blue
    wait_for is_backed_up 2
}

# The second loss must not bring back the backups of the first.
lost_site() {
    local fruit count=2
    for fruit in pear lime; do
        k2v set fruit $fruit green
        wait_for is_backed_up $((++count))
        quietly docker compose down --volumes
        follow start back-up lost-site
        expect_item $fruit green
    done

    k2v rm fruit apple
    follow lost-site
    [ "$(k2v get fruit apple 2>&1)" != red ] || fail "a repeated restore has undone a deletion"
}

# From one node to three and back, with secrets of the operator's own.
growth() {
    local settings
    documented own-secrets | sed "s/ID:SECRET/my-own-key:$(openssl rand -hex 16)/; s/64-HEX-DIGITS/$(openssl rand -hex 32)/" >>.env
    follow single client
    settings=$(on node1 client-settings)
    [[ $settings == *=my-own-key* ]] || fail "the operator's key is not used"

    follow three
    settings=$(on node1 client-settings)
    quietly docker compose kill node1
    expect_item apple red
    k2v set fruit plum blue
    quietly ./rolling-up.sh

    follow one
    [ "$(docker ps --quiet --filter "name=$name" | wc -l)" = 1 ] || fail "the other nodes still run"
    expect_item plum blue
}

# The user of `setup` is neither the image's nor the node's.
other_user() {
    mkdir "$scratch/data"
    sed -i "s|^  setup:|&\n    user: '1001'|; s|^x-node: .*|&\n  user: '1002'|; s|node1:/var|$scratch/data:/var|" docker-compose.yml
    docker run --rm --user 0 --volume "$scratch/data:/data" --entrypoint chown troupe 1002 /data

    follow single client
    [ "$(on node1 id -u)" = 1002 ] || fail "the node has the image's user"
    quietly ./start-backups.sh "$scratch"/{backups-of-1002,troupe-backup.key}
    wait_for is_backed_up 1
}

# The key of the backups changes only with --new-key.
backup_keys() {
    local folder=$scratch/backups-of-keys key=$scratch/troupe-backup.key
    local start=(./start-backups.sh "$folder" "$key")
    follow single client
    cp .env "$scratch/env-without-backups"
    quietly "${start[@]}"
    wait_for is_backed_up 1

    mv "$key" "$scratch/safe"
    quietly "${start[@]}"
    cp "$scratch/env-without-backups" .env
    expect_refusal "is missing" "${start[@]}"
    [ ! -e "$key" ] || fail "a second key was made"

    quietly age-keygen -o "$key"
    expect_refusal "opens no backup" "${start[@]}"
    quietly ./start-backups.sh "$folder" "$scratch/safe"
    expect_refusal "is not the key that .env names" "${start[@]}"

    quietly ./start-backups.sh --new-key "$folder" "$key"
    settings=$(on node1 client-settings) k2v set fruit plum blue
    wait_for is_backed_up 2
}

# Each machine is a folder, with an address of the loopback interface.
three_machines() {
    local settings machine shared=$PWD/.env
    follow shared-settings
    for machine in 1 2 3; do
        enter "machine$machine"
        cp -p "$shared" .env
        follow each-machine
    done
    follow any-machine
    settings=$(on node client-settings)
    k2v set fruit apple red
    signs_in "$(on node troupe console -q)" || fail "the console's link does not sign in"

    echo TROUPE_SLOW_REQUEST_MS=2000 >>.env
    quietly ./rolling-up.sh
    (cd "$scratch/machine1/deploy" && quietly docker compose kill)
    k2v set fruit plum blue
    expect_item apple red
}

# Garage's image comes from a registry, which tests do not reach. So the commands in the file's
# header run without docker, and the file is only parsed.
beside_garage() {
    local file=docker-compose.garage.yml header secrets wanted
    header="cd ..; umask 022; docker() { echo \$RANDOM; }; $(sed -n 's/^#   //p' $file)"
    quietly bash -ec "$header"
    secrets=$(cat secrets/{garage.env,garage_token,rpc_secret})
    quietly bash -ec "$header"
    [ "$(cat secrets/{garage.env,garage_token,rpc_secret})" = "$secrets" ] || fail "the header of $file replaces secrets"
    [ "$(stat --format %a secrets)" = 700 ] || fail "the header of $file leaves secrets readable by all"

    quietly docker compose -f $file config
    for wanted in "TROUPE_GARAGE__FOLLOW: http://s3:3903" "GARAGE_DEFAULT_BUCKET: data" "GARAGE_DEFAULT_ACCESS_KEY: GK" \
        GARAGE_DEFAULT_SECRET_KEY "TROUPE_GARAGE__ADMIN_TOKEN_FILE: /run/secrets/garage_token"; do
        grep -q "$wanted" "$scratch/output" || fail "$file does not say '$wanted'"
    done
    ! grep -q ' GARAGE_ADMIN_TOKEN' "$scratch/output" || fail "$file gives Garage a token that allows everything"
}

# Runs the gateway benchmark from outside the containers, directly against the first container's address. Long CI
# overrides cargo's subcommand, so that no optimised build is needed.
benchmark() { # ARGUMENTS...
    local address
    enter benchmark
    follow start
    eval "$(on node1 client-settings)"
    address=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$(docker compose ps --quiet node1)")
    cd "$root"
    # shellcheck disable=SC2086
    K2V_ENDPOINT=http://$address:3904 cargo ${TROUPE_TEST_CARGO_BENCH:-bench} --bench gateway -- --running "$@"
}

# Changes into a new copy of deploy/, whose name and ports leave this machine's own cluster alone.
enter() { # FOLDER
    install -D -t "$scratch/$1/deploy" "$files"/deploy/{*.yml,garage.toml,rolling-up.sh,start-backups.sh}
    cd "$scratch/$1/deploy"
    sed -i "s/^name: troupe/name: $name-$1/; s/CLUSTER_PORTS:-39/CLUSTER_PORTS:-139/g" ./*.yml
}

follow() { # BLOCK...
    local block commands
    for block; do
        commands=$(documented "$block")
        HOME=$scratch quietly timeout 10m bash -euc "$commands"
        HOME=$scratch quietly timeout 10m bash -euc "$commands"
    done
}

# A block of the guides, with this test's names, places and times.
documented() { # BLOCK
    "$root/tests/deploy/containers/documented.sh" "$1" | sed "
        s|/srv/troupe-backups|$scratch/backups|g
        s/troupe-second/$name-second/g
        s/troupe:0.2.0/$name:next/
        s/PORTS=49/PORTS=149/
        s/ADDRESS=10.0.0.11/ADDRESS=10.0.0.1${machine:-}/
        s/10\.0\.0\./127.0.39./g
        s/20m ago/${before:-}/"
}

on() { # SERVICE COMMAND...
    docker compose exec -T "$@"
}

# A container that has only $settings and the published ports, like a client on this machine.
client() ( # ARGUMENTS-OF-DOCKER-RUN...
    eval "$settings"
    docker run --network host --no-healthcheck --env={AWS_{ACCESS_KEY_ID,SECRET_ACCESS_KEY,REGION},K2V_{URL,ENDPOINT,BUCKET}} "$@"
)

k2v() { # ARGUMENTS...
    client --rm --entrypoint k2v-cli troupe "$@"
}

expect_item() { # FRUIT COLOUR
    [ "$(k2v get fruit "$1")" = "$2" ] || fail "the $1 is not $2"
}

expect_refusal() { # MESSAGE COMMAND...
    ! "${@:2}" >"$scratch/output" 2>&1 || fail "this succeeded: ${*:2}"
    grep -q "$1" "$scratch/output" || fail "the error does not say '$1'"
}

is_backed_up() { # FRUITS
    on node1 troupe backup restore /backups/current --identity /dev/stdin --bucket data --partition fruit --dry-run -o json \
        <"$scratch/troupe-backup.key" | grep "\"unchanged\": $1"
}

started() { # [SERVICE...]
    docker compose ps --quiet "$@" | xargs docker inspect --format '{{.State.StartedAt}}' | sort
}

signs_in() { # LINK
    [ "$(http_status "${1%\?*}" --data "${1#*\?}")" = 303 ]
}

http_status() { # URL [OPTION...]
    curl --silent --noproxy '*' --output /dev/null --write-out '%{http_code}' "$@"
}

wait_for() { # COMMAND...
    local deadline=$((SECONDS + 120))
    until "$@" >"$scratch/output" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "not within two minutes: $*"
        sleep 1
    done
}

quietly() { # COMMAND...
    "$@" >"$scratch/output" 2>&1 || fail "this failed: $*"
}

fail() { # WHY
    docker compose logs --tail 20 >&2 || true
    docker compose ps --quiet | xargs -r docker inspect --format '{{.Name}} {{json .State.Health}}' >&2 || true
    tail -n 40 "$scratch/output" >&2 || true
    echo "error: $1" >&2
    exit 1
}

remove_clusters() {
    docker ps --all --quiet --filter "name=$name-" | xargs -r docker rm --force --volumes
    docker volume ls --quiet --filter "name=$name-" | xargs -r docker volume rm
    docker network ls --quiet --filter "name=$name-" | xargs -r docker network rm
} >/dev/null

cleanup() {
    remove_clusters || true
    docker image rm "$name:next" >/dev/null 2>&1 || true
    # These belong to the containers' users.
    docker run --rm --user 0 --volume "$scratch:/scratch" --entrypoint rm troupe -rf /scratch/{backups{,-away,-of-1002,-of-keys},data} || true
    rm -rf "$scratch"
}

main "$@"
