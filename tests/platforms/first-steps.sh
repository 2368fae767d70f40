#!/bin/sh
# Tests a new user's first steps with both binaries: start a node, write, crash, back up and restore, and stop.
#
#   tests/platforms/first-steps.sh FOLDER      the directory of `troupe` and `k2v-cli`
#
# It needs only a POSIX shell, so that it also runs where the other tests cannot: on macOS, and in a bare virtual
# machine.
set -eu
PATH=$(cd "$1" && pwd):$PATH
# The temporary folder of macOS leaves little room for the path of a Unix socket.
folder=$(mktemp -d /tmp/troupe-test-XXXXXX)
node=
trap '[ -z "$node" ] || kill -9 "$node"; cat "$folder/log"; rm -rf "$folder"' EXIT
cd "$folder"

start() {
    : >exports
    troupe dev --k2v-addr 127.0.0.1:0 --admin-addr 127.0.0.1:0 --rpc-addr 127.0.0.1:0 >>exports 2>>log &
    node=$!
    seconds=0
    until grep -q '^export K2V_BUCKET=' exports; do
        seconds=$((seconds + 1))
        kill -0 "$node" && [ "$seconds" -le 600 ] || fail "the node does not start"
        sleep 1
    done
    . ./exports
}

expect() { # SORT-KEY VALUE
    [ "$(k2v-cli get fruit "$1")" = "$2" ] || fail "$1 has lost its value"
}

fail() { # WHY
    echo "error: $1" >&2
    exit 1
}

# Longer than a page of any size.
long=$(printf '%040000d' 7)

start
k2v-cli set fruit apple red
k2v-cli set fruit melon "$long"

kill -9 "$node"
wait "$node" || true
start
expect apple red
expect melon "$long"

troupe backup create --plaintext-secrets "$folder/backup"
troupe backup verify "$folder/backup"
k2v-cli set fruit apple rotten
troupe backup restore "$folder/backup" --bucket dev --mode exact --yes
expect apple red

# After a clean stop, the values come from the tree and no longer from the journal.
kill "$node"
wait "$node"
start
expect apple red
expect melon "$long"
echo "the first steps work"
