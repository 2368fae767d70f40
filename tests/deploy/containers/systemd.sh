#!/usr/bin/env bash
# Runs deploy/troupe.service under a real systemd. It tests readiness, a reload, a hang, a kill and a stop, secrets in
# files that root owns, snapshots outside the data directory, and `meta new-cluster`.
#
#   tests/deploy/containers/systemd.sh FOLDER      the files of a release
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/machine.sh"

start_machine "$1"
follow deb
# The watchdog is made impatient, and the ports speak TLS.
inside sh -euc '
    install -d -o troupe -m 700 /srv/backup
    mkdir -p /etc/systemd/system/troupe.service.d
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=first \
        -addext subjectAltName=IP:127.0.0.1 -keyout /etc/troupe/key.pem -out /etc/troupe/cert.pem 2>/dev/null
    umask 077
    mkdir /etc/troupe/private
    openssl rand -hex 32 > /etc/troupe/private/rpc_secret
    rm /etc/troupe.toml
    cat > /etc/troupe.toml <<END
metadata_dir = "/var/lib/troupe"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:3901"
rpc_secret_file = "/etc/troupe/private/rpc_secret"
metadata_snapshots_dir = "/srv/backup"
[k2v_api]
api_bind_addr = "127.0.0.1:3904"
tls_cert_file = "/etc/troupe/cert.pem"
tls_key_file = "/etc/troupe/key.pem"
[admin]
api_bind_addr = "127.0.0.1:3903"
[troupe]
create_if_missing = false
bootstrap_expect = 1
zone = "here"
capacity = "1G"
END
    printf "[Service]\nWatchdogSec=4s\n" > /etc/systemd/system/troupe.service.d/impatient.conf
    systemctl daemon-reload
    troupe node init >/dev/null
' || fail "the machine cannot be prepared"
inside systemctl enable --now troupe || fail "the unit does not start"
# `systemctl` returned when the node notified systemd that it serves.
[ "$(inside systemctl is-active troupe)" = active ] || fail "it is not active"
inside curl --silent --fail http://127.0.0.1:3903/livez >/dev/null || fail "systemd was notified too early"
wait_for "one node has every shard" troupe healthcheck
inside troupe bucket create data >/dev/null
[ "$(inside stat --format=%a /var/lib/troupe)" = 700 ] || fail "others can read the data"

# The node can change no configuration, and its user can leave no link for root to follow.
pid() { inside systemctl show --property MainPID --value troupe; }
writable=$(inside nsenter --target "$(pid)" --mount runuser -u troupe -- find /etc/troupe /etc/troupe.toml -writable)
writable+=$(inside runuser -u troupe -- find /etc/troupe /etc/troupe.toml -writable \( -type d -o -name troupe.toml \))
[ -z "$writable" ] || fail "the node can change $writable"

# A new certificate, without a new process.
shown() { inside sh -c 'openssl s_client -connect 127.0.0.1:3904 </dev/null 2>/dev/null | openssl x509 -noout -subject'; }
first=$(pid)
shown | grep first >/dev/null || fail "the port shows another certificate"
inside sh -euc 'rm /etc/troupe/*.pem; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=second \
    -keyout /etc/troupe/key.pem -out /etc/troupe/cert.pem 2>/dev/null; systemctl reload troupe'
wait_for "the new certificate is shown" sh -c \
    'openssl s_client -connect 127.0.0.1:3904 </dev/null 2>/dev/null | openssl x509 -noout -subject | grep second'
[ "$(pid)" = "$first" ] || fail "a reload started another process"

# One that hangs is ended and started again, with what it held.
inside sh -c "kill -STOP $first"
wait_for "systemd starts a node that hung" sh -c "[ \$(systemctl show --property MainPID --value troupe) != $first ] &&
    [ \$(systemctl show --property MainPID --value troupe) != 0 ] && troupe healthcheck"
inside troupe bucket list | grep data >/dev/null || fail "the bucket is gone"

# One that is killed, too.
second=$(pid)
inside sh -c "kill -KILL $second"
wait_for "systemd starts a node that was killed" sh -c "[ \$(systemctl show --property MainPID --value troupe) != $second ] &&
    [ \$(systemctl show --property MainPID --value troupe) != 0 ] && troupe healthcheck"

inside systemctl stop troupe
[ "$(inside systemctl show --property Result --value troupe)" = success ] || fail "it did not stop cleanly"
inside journalctl --no-pager --unit troupe | grep 'SIGTERM' >/dev/null || fail "the log does not mention the stop"

# An empty folder in its place is a disk that is not mounted.
inside sh -c 'mv /var/lib/troupe /srv/disk && mkdir /var/lib/troupe'
! inside systemctl start troupe 2>/dev/null || fail "the node starts without its disk"
inside sh -c 'systemctl stop troupe && rmdir /var/lib/troupe && mv /srv/disk /var/lib/troupe' || fail "it wrote into the mount point"

# A clean restart keeps the store's epoch.
epoch() { inside curl --silent --fail http://127.0.0.1:3903/metrics | grep '^troupe_store_epoch'; }
inside systemctl start troupe
before=$(epoch)
inside systemctl restart troupe
[ "$(epoch)" = "$before" ] || fail "a restart began another epoch"

# Root makes a new cluster from a snapshot. The command continues as the node's user.
wait_for "the node serves" troupe healthcheck
snapshot=$(inside troupe meta snapshot -q) || fail "there is no snapshot in another folder"
inside sh -euc "systemctl stop troupe; rm -r /var/lib/troupe/store; runuser -u troupe -- cp -r $snapshot/store /var/lib/troupe/
    troupe meta new-cluster --yes; systemctl reset-failed troupe; systemctl start troupe" >/dev/null || fail "the new cluster does not start"
wait_for "the new cluster serves" troupe healthcheck
inside troupe bucket list | grep data >/dev/null || fail "the new cluster lacks the bucket"
echo "systemd: started when it served, reloaded, started again after a hang and a kill, stopped cleanly, and restored"
