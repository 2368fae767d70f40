#!/usr/bin/env bash
# Installs the .deb as docs/how-to/install.md says, then upgrades, removes and purges it. No step may lose data or a secret.
#
#   tests/deploy/containers/package.sh FOLDER      the files of a release
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/machine.sh"

k2v() {
    inside env K2V_ENDPOINT=http://127.0.0.1:3904 K2V_BUCKET=data AWS_REGION=garage \
        AWS_ACCESS_KEY_ID="${key%%:*}" AWS_SECRET_ACCESS_KEY="${key##*:}" k2v-cli "$@"
}
pid() { inside systemctl show --property MainPID --value troupe; }
metric() { inside curl --silent --fail --unix-socket /var/lib/troupe/admin.sock http://node/metrics | grep "^$1"; }

# The epoch changes if the node was not stopped cleanly, or if anything has touched its store.
state() {
    inside troupe healthcheck --wait 1m
    k2v get fruit apple
    metric troupe_store_epoch
    inside sha256sum /etc/troupe.toml /etc/troupe.env /etc/troupe/secret /var/lib/troupe/node_key
}

start_machine "$1"
follow deb
check_manuals
check_examples /usr/share/troupe
! inside systemctl --quiet is-enabled troupe && [ "$(pid)" = 0 ] || fail "the node starts before it is configured"
[ "$(inside stat --format='%U:%G %a' /etc/troupe.toml)" = "root:troupe 640" ] || fail "the configuration is not protected"
follow first-start
key=$(inside troupe key info app --show-secret -q)
k2v set fruit apple red
inside sh -c 'echo "# secret" | tee -a /etc/troupe.toml /etc/troupe.env >/etc/troupe/secret'
state >"$scratch/state"

commit=$(metric troupe_build_info | grep -oP 'commit="\K[^"]+')
[ ! -e "$root/.git" ] || git -C "$root" cat-file -e "${commit%-modified}" || fail "the metric names the commit $commit"
for command in "troupe --version" "k2v-cli --version" "troupe status"; do
    [[ $(inside sh -c "$command") == *"(commit $commit)"* ]] || fail "\`$command\` does not name the commit $commit"
done

# The next version has another default configuration.
before=$(pid)
inside sh -euc 'dpkg-deb --raw-extract troupe_*_$(dpkg --print-architecture).deb next
    sed -i "/^Version/s/$/+next/" next/DEBIAN/control
    echo "# new" >>next/usr/share/troupe/troupe.toml
    dpkg-deb --build -Znone next next.deb
    dpkg --install next.deb' >/dev/null
[ "$(pid)" = "$before" ] || fail "the upgrade stopped the node"
inside systemctl --quiet is-enabled troupe || fail "the upgrade disabled the unit"
inside systemctl restart troupe
state | diff "$scratch/state" - || fail "the upgrade changed the node"

for action in remove purge; do
    before=$(pid)
    inside dpkg "--$action" troupe >/dev/null
    inside test ! -e "/proc/$before" || fail "the node still runs after a $action"
    inside id troupe >/dev/null || fail "the data has no owner after a $action"
    follow deb
    inside systemctl start troupe
    state | diff "$scratch/state" - || fail "a $action changed the node"
done
! inside systemctl --quiet is-enabled troupe || fail "the purge left the unit enabled"

# The restore of docs/how-to/snapshots.md, first with a link that a compromised node has left.
snapshot=$(basename "$(inside troupe meta snapshot -q)")
restore=$(sed -n "s/20300131T120000Z/$snapshot/; /^systemctl stop/,/^systemctl start/p" "$root/docs/how-to/snapshots.md")
k2v set fruit apple green
inside runuser -u troupe -- ln -s /etc /var/lib/troupe/store.old
inside bash -euc "$restore" 2>/dev/null || true
inside test ! -e /etc/store || fail "the restore followed a link as root"
inside bash -euc "rm /var/lib/troupe/store.old; systemctl reset-failed; $restore; troupe healthcheck --wait 1m" >/dev/null
[ "$(k2v get fruit apple)" = red ] || fail "the snapshot was not restored"
inside systemctl stop troupe

# A node from the archive is not the package's.
follow archive
inside sh -euc 'cp troupe-*-linux-*/troupe.service /etc/systemd/system; systemctl daemon-reload; systemctl enable --quiet --now troupe'
before=$(pid)
inside sh -c 'dpkg --install troupe_*_$(dpkg --print-architecture).deb' >"$scratch/output" 2>&1
grep -q 'k2v-cli hides' "$scratch/output" || fail "the package does not warn of the archive's k2v-cli"
inside dpkg --purge troupe >/dev/null
[ "$(pid)" = "$before" ] && inside systemctl --quiet is-enabled troupe || fail "the purge stopped or disabled the archive's node"
echo "the package of $commit: installed, upgraded, removed and purged, with its data and secrets intact"
