# Provides a machine for the tests of a release: a container with Debian 11 and systemd, without a network or the
# source. The container gets only the privileges that the unit's sandbox needs, because a container engine that itself
# runs in a container cannot grant all privileges.

# Binaries that deploy/release.sh has not compiled need a later release.
debian=${TROUPE_TEST_DEBIAN:-bullseye}
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../..")
machine=troupe-test-machine-$$
scratch=$(mktemp -d)
cleanup() {
    docker rm --force --volumes "$machine" >/dev/null 2>&1 || true
    rm -rf "$scratch"
}
trap cleanup EXIT

fail() {
    echo "error: $*" >&2
    docker exec "$machine" journalctl --no-pager --lines 60 >&2 || docker logs "$machine" >&2 || true
    exit 1
}

inside() {
    docker exec "$machine" "$@"
}

# Waits until a command inside succeeds, for a minute at most.
wait_for() { # WHAT COMMAND...
    local what=$1 deadline=$((SECONDS + 60))
    shift
    until inside "$@" >"$scratch/output" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "not within a minute: $what: $(cat "$scratch/output")"
        sleep 0.2
    done
}

# Replaces the machine with a new one, whose working folder is a copy of the release.
start_machine() { # RELEASE DOCKER-OPTION...
    local base=troupe-test-machine:$debian
    if ! docker image inspect "$base" >/dev/null 2>&1; then
        mmdebstrap --quiet --variant apt --dpkgopt force-unsafe-io --include systemd-sysv,curl,openssl,man-db,bash-completion \
            "$debian" "$scratch/base.tar"
        docker import "$scratch/base.tar" "$base" >/dev/null
    fi
    docker rm --force --volumes "$machine" >/dev/null 2>&1 || true
    # The engine's own mount of the cgroups is read-only. Version 2 can be mounted whichever version the host uses.
    docker run --detach --name "$machine" --network none --workdir /srv/release --env container=docker \
        --cap-add={SYS_{ADMIN,PTRACE,TIME,NICE,BOOT,TTY_CONFIG},NET_ADMIN,SYSLOG,IPC_LOCK,LINUX_IMMUTABLE,DAC_READ_SEARCH} \
        --security-opt={seccomp,apparmor}=unconfined --tmpfs={/run,/run/lock,/tmp,/sys/fs/cgroup} \
        --cgroupns private "${@:2}" "$base" sh -c 'mount -t cgroup2 cgroup2 /sys/fs/cgroup && exec /sbin/init' >/dev/null
    docker cp --quiet "$1/." "$machine:/srv/release"
    wait_for "systemd has started" sh -c 'systemctl is-system-running | grep -E "running|degraded"'
}

# Runs the block of docs/how-to/install.md behind `<!-- tried in containers: NAME -->`.
follow() { # NAME
    local commands
    commands=$("$root/tests/deploy/containers/documented.sh" "$1")
    inside bash -euc "$commands" >"$scratch/output" 2>&1 || fail "$commands: $(cat "$scratch/output")"
}

# Checks that a user without privileges finds the man pages, and that bash finds the completions.
check_manuals() {
    inside runuser -u nobody -- bash -c 'source /usr/share/bash-completion/bash_completion
        man troupe-bucket-create && man k2v-cli-get && __load_completion troupe && __load_completion k2v-cli \
            && complete -p troupe k2v-cli' >/dev/null || fail "man pages or completions are missing"
}

# Checks that the release has the compose files, rules, dashboards and scripts that the guides name.
check_examples() { # FOLDER
    local file
    for file in $(grep -rhoE '(deploy|examples/shell)/[a-z/.-]+\.(yml|json|sh)' "$root/docs/how-to" | sort -u); do
        [[ $file == deploy/release* ]] || inside test -s "$1/$file" || fail "$1 lacks $file"
    done
    for file in deploy/{rolling-up,start-backups}.sh; do
        inside test -x "$1/$file" || fail "$1 lacks $file"
    done
    ! inside grep -rE 'build:|--build|Dockerfile' "$1/deploy" || fail "the compose files need the source"
}
