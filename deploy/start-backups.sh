#!/bin/sh
# Starts a continuous backup of the running compose cluster in this script's directory. It is safe to run again.
#
#   ./start-backups.sh [--new-key] FOLDER KEY-FILE
#
# The backups are written to FOLDER, and KEY-FILE contains their private key. The first run creates FOLDER and KEY-FILE
# if they are missing. Later runs change the key of the backups only with --new-key, which selects the last key in
# KEY-FILE.
set -eu
exec </dev/null

fail() { # WHY
    echo "error: $1" >&2
    exit 1
}

setting() { # NAME
    [ ! -e .env ] || sed -n "s/^$1=//p" .env | tail -n 1 | tr -d "\"'"
}

refuse_key() { # WHY
    fail "$1. Put the key of the backups there. Or, to make all further backups with another key, run: $0 --new-key $folder $key"
}

with_folder() { # PROGRAM ARGUMENT...
    program=$1
    shift
    docker run --rm --interactive --network none --user 0 --volume "$folder:/backups" --entrypoint "$program" "$image" "$@"
}

# Checks that the key file matches the recipient in .env. If .env has no recipient, checks that the key can decrypt the
# existing backups.
check_key() {
    if [ -n "$recipient" ]; then
        # The key file may be missing: the nodes do not need the private key, so it may be stored offline.
        [ ! -e "$key" ] || age-keygen -y "$key" | grep -qxF "$recipient" ||
            refuse_key "$key is not the key that .env names, and opens none of the backups that the nodes make"
        return
    fi

    files=$(with_folder ls --almost-all --ignore lost+found /backups/.)
    [ -n "$files" ] || return 0
    [ -e "$key" ] || refuse_key "$folder is in use already, and $key is missing"

    echo "Checking that $key opens the backups in $folder"
    found=$(with_folder troupe backup verify /backups/current --identity /dev/stdin -o json <"$key" 2>/dev/null) || true
    if echo "$found" | grep -q '"newestIntact": null' && echo "$found" | grep -q '"not authentic"'; then
        refuse_key "$key opens no backup in $folder"
    fi
}

is_key_new=false
if [ "${1:-}" = --new-key ]; then
    is_key_new=true
    shift
fi
[ $# = 2 ] || fail "usage: $0 [--new-key] FOLDER KEY-FILE"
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

# Change the owner only of an empty directory, so that a mistyped path cannot give existing files to the node's user.
# shellcheck disable=SC2016
with_folder sh -ec '
    [ "$(stat --format %u /backups/.)" != "$1" ] || exit 0
    files=$(ls --almost-all --ignore lost+found /backups/.)
    [ -z "$files" ]
    chown "$1" /backups/.' sh "$user" || fail "$folder must be an empty folder, or belong to the user $user"

recipient=$(setting TROUPE_BACKUP__RECIPIENT)
$is_key_new || check_key

auth_keys=
if $is_key_new || [ -z "$recipient" ]; then
    if [ ! -e "$key" ]; then
        age-keygen -o "$key"
        echo "$key is a new key, and the next backups need it. Copy it to two other places."
    fi
    recipients=$(age-keygen -y "$key")
    auth_keys=$(docker exec --interactive "$container" troupe backup auth-key --identity /dev/stdin <"$key")
fi

touch .env
chmod 600 .env
[ -n "$former" ] || printf '\nCLUSTER_BACKUPS=%s\n' "$folder" >>.env
[ -n "$(setting TROUPE_BACKUP__REPOSITORY)" ] || printf '\nTROUPE_BACKUP__REPOSITORY=/backups/current\n' >>.env
if [ -n "$auth_keys" ]; then
    sed -i '/^TROUPE_BACKUP__RECIPIENT=/d; /^TROUPE_BACKUP__AUTH_KEY=/d' .env
    printf '\nTROUPE_BACKUP__RECIPIENT=%s\nTROUPE_BACKUP__AUTH_KEY=%s\n' \
        "$(echo "$recipients" | tail -n 1)" "$(echo "$auth_keys" | tail -n 1)" >>.env
fi
./rolling-up.sh

# The nodes never change the key of a backup repository by themselves, so make one backup with --new-key.
if $is_key_new; then
    # shellcheck disable=SC2016
    docker compose exec -T "$node" sh -ec 'echo "$TROUPE_BACKUP__AUTH_KEY" |
        troupe backup create "$TROUPE_BACKUP__REPOSITORY" --new-key --recipient "$TROUPE_BACKUP__RECIPIENT" --auth-key /dev/stdin'
fi
