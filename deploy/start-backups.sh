#!/bin/sh
# Starts a continuous backup of the running cluster of its own folder, and is safe to repeat.
#
#   ./start-backups.sh FOLDER KEY-FILE
#
# FOLDER gets the backups, and KEY-FILE holds their private key. Each is made if it is missing.
set -eu
exec </dev/null

fail() { # WHY
    echo "error: $1" >&2
    exit 1
}

setting() { # NAME
    [ ! -e .env ] || sed -n "s/^$1=//p" .env | tail -n 1
}

[ $# = 2 ] || fail "usage: $0 FOLDER KEY-FILE"
folder=$1
key=$2
for path; do
    [ "${path#/}" != "$path" ] || fail "'$path' is not an absolute path"
done
cd "$(dirname "$0")"

command -v age-keygen >/dev/null || fail "age-keygen is missing: install the package age"
[ -w .env ] || { [ ! -e .env ] && [ -w . ]; } || fail "this user cannot write $PWD/.env"
former=$(setting CLUSTER_BACKUPS)
[ "${former:-$folder}" = "$folder" ] || fail ".env names $former for backups: give that folder, or edit .env"

services=$(docker compose ps --services --status running)
node=$(echo "$services" | grep -m 1 '^node') || fail "no node runs: start the cluster first"
container=$(docker compose ps --quiet "$node")
image=$(docker inspect --format '{{.Image}}' "$container")
user=$(docker exec "$container" id -u)

# Settings that exist stay, because the repository's backups need their key.
settings=
if [ -z "$(setting TROUPE_BACKUP__REPOSITORY)" ]; then
    [ -e "$key" ] || age-keygen -o "$key"
    recipient=$(age-keygen -y "$key")
    auth=$(docker exec --interactive "$container" troupe backup auth-key --identity /dev/stdin <"$key")
    settings="TROUPE_BACKUP__REPOSITORY=/backups/current
TROUPE_BACKUP__RECIPIENT=$recipient
TROUPE_BACKUP__AUTH_KEY=$auth"
fi

# Only an empty folder changes its owner, so that a slip in the path gives nothing away.
# shellcheck disable=SC2016
docker run --rm --network none --user 0 --volume "$folder:/backups" --entrypoint sh "$image" -ec '
    [ "$(stat --format %u /backups/.)" != "$1" ] || exit 0
    files=$(ls --almost-all --ignore lost+found /backups/.)
    [ -z "$files" ]
    chown "$1" /backups/.' sh "$user" || fail "$folder must be an empty folder, or belong to the user $user"

touch .env
chmod 600 .env
[ -n "$former" ] || printf '\nCLUSTER_BACKUPS=%s\n' "$folder" >>.env
[ -z "$settings" ] || printf '\n%s\n' "$settings" >>.env
./rolling-up.sh
