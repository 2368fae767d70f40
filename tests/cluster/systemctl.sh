#!/bin/bash
# A fake `systemctl` for the tests of the operator's guides. It imitates how systemd runs deploy/troupe.service, on a
# machine that is simulated by the directory $MACHINE.
set -euo pipefail

start() {
    local unit=$MACHINE/etc/systemd/system/troupe.service command
    command=$(sed -n 's/^ExecStart=//p' "$unit" | sed "s,/usr/local/bin/,$MACHINE&,; s,/etc/,$MACHINE&,")
    mkdir -p "$MACHINE/var/lib/troupe"
    set -a
    [ ! -e "$MACHINE/etc/troupe.env" ] || . "$MACHINE/etc/troupe.env"
    set +a
    unset TROUPE_CONFIG_FILE
    [ "$(id -u)" -ne 0 ] || command="setpriv --bounding-set=-all --inh-caps=-all $command"
    setsid $command </dev/null >>"$MACHINE/log" 2>&1 &
    echo $! >"$MACHINE/pid"
    # Type=notify: the node notifies systemd when it has started.
    for _ in $(seq 3600); do
        [ ! -S "$MACHINE/var/lib/troupe/admin.sock" ] || return 0
        [ -e "/proc/$!" ] || break
        sleep 0.05
    done
    cat "$MACHINE/log" >&2
    return 1
}

stop() {
    local pid
    pid=$(cat "$MACHINE/pid")
    kill -TERM "$pid"
    while is_running "$pid"; do sleep 0.05; done
}

# Nobody may have taken note of its end: it is a zombie then. So is the first thread while others still hold the store.
is_running() {
    local threads
    threads=$(ls "/proc/$1/task" 2>/dev/null) || return 1
    [ "$threads" != "$1" ] || ! grep -q '^State:.Z' "/proc/$1/status"
}

case "$*" in
"enable --now troupe" | "start troupe") start ;;
"stop troupe") stop ;;
"restart troupe")
    stop
    start
    ;;
*)
    echo "systemctl $* is not what the guide says" >&2
    exit 1
    ;;
esac
