//! Alarms: conditions that an operator should know about.
//!
//! `troupe status`, `troupe alarms`, the metrics and the log all use the list that this module
//! builds. The node's background tasks report their own alarms, and this module adds the alarms
//! about the cluster.

use super::dates::rfc3339;
use super::health::config_mismatches;
use super::job_report::{Alarm, AlarmKind};
use super::limits::{
    CERTIFICATE_NOTICE, DISK_AVAILABLE_PERCENT_MIN, EXPIRING_KEYS_MAX, KEY_NOTICE,
};
use super::model::{FreeSpaceResp, UpgradeState};
use super::{Admin, NodeStatus, PeerInfo, PeerLiveness, upgrade};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
use troupe_base::limits::SHARD_COUNT;
use troupe_base::process::cluster_now;
use troupe_config::Bytes;
use troupe_control::{ControlSnapshot, FreeText, Readiness};
use troupe_garage::IMPORT_KEY_NAME;
use troupe_gateway::metrics::Exposition;
use troupe_transport::{DiskState, Goodbye};

/// The advice to show while at least half of the storage nodes are down. It describes the last
/// resort, `troupe meta new-cluster`.
pub const LOST_MAJORITY_ADVICE: &str = "No node can be replaced without a majority of the storage \
    nodes. Only if that majority is lost for good, stop a remaining node, and run \
    `troupe meta new-cluster` there";

/// The clock skew between two nodes above which the `clock_skew` alarm is raised. Skew matters
/// because dots and timestamps from a node whose clock is ahead win over later writes of other
/// nodes.
const CLOCKS_APART_MS: u64 = 60_000;

/// The number of recent link losses to one peer at which the `link_broken` alarm is raised. Two
/// outages in a row cause only four losses, because each peer has two links.
const LINK_LOSSES_REPORTED: u32 = 5;

/// The base interval at which [`keep_logging`] checks the alarms. A check may query all other
/// nodes, so larger clusters use a longer interval.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The time that is added to [`LOG_INTERVAL`] for each other node.
const LOG_INTERVAL_PER_NODE: Duration = Duration::from_millis(100);

/// While all shards are available and no peer changes its state, [`keep_logging`] queries the
/// replicas only once in this many checks.
const LOG_UPDATES_PER_QUERY: u32 = 12;

/// Logs a line when an alarm appears and another when it is resolved. Alarms that last only
/// seconds, as after a start, are not logged. Runs forever.
pub async fn keep_logging(admin: Admin) {
    let identity = |alarm: &Alarm| (alarm.kind, alarm.subject.clone());
    let mut before = BTreeSet::new();
    let mut logged = BTreeSet::new();
    let mut served = 0;
    let mut last_peers = Vec::new();
    for update in (0..LOG_UPDATES_PER_QUERY).cycle() {
        let others = u32::try_from(admin.node.peers().len()).unwrap_or(u32::MAX);
        sleep(LOG_INTERVAL.saturating_add(LOG_INTERVAL_PER_NODE.saturating_mul(others))).await;

        let peers: Vec<_> = admin
            .node
            .peers()
            .into_values()
            .map(|peer| (peer.state, peer.disk))
            .collect();
        let have_peers_changed = peers != last_peers;
        last_peers = peers;
        if have_peers_changed || update == 0 || served < SHARD_COUNT {
            served = admin.node.served().await.by_quorum;
        }

        let alarms = with_served(&admin, async { served }).await;
        for alarm @ Alarm { kind, text, .. } in &alarms {
            // Log an alarm only once, and only after two checks in a row have seen it.
            if before.contains(&identity(alarm)) && logged.insert(identity(alarm)) {
                let level = if kind.severity() == "notice" {
                    log::Level::Info
                } else {
                    log::Level::Warn
                };
                log::log!(level, "{}, {}: {text}", kind.severity(), kind.name());
            }
        }

        let now: BTreeSet<_> = alarms.iter().map(identity).collect();
        for (kind, _) in logged.extract_if(.., |alarm| !now.contains(alarm)) {
            log::info!("{}, {}: resolved", kind.severity(), kind.name());
        }
        before = now;
    }
}

/// Returns all current alarms, the most urgent first. Queries the replicas to find out how many
/// shards are available.
pub(crate) async fn all(admin: &Admin) -> Vec<Alarm> {
    with_served(admin, async { admin.node.served().await.by_quorum }).await
}

/// Returns all current alarms, the most urgent first. `served` yields the number of shards that
/// have both a read quorum and a write quorum.
async fn with_served(admin: &Admin, served: impl Future<Output = usize>) -> Vec<Alarm> {
    let (served, space) = tokio::join!(served, admin.node.free_space());
    let status = admin.node.status();
    let mut alarms = admin.node.report().alarms;
    if let Some(removal) = of_removal(admin, &status) {
        // A removed node's view of the cluster is outdated, so drop the alarms that depend on it.
        alarms.retain(|alarm| alarm.kind == AlarmKind::DuplicateNodeId);
        alarms.push(removal);
        return alarms;
    }

    let snapshot = admin.control.snapshot();
    alarms.extend(of_service(admin, &snapshot, served));
    alarms.extend(of_service_while_cut_off(admin));
    alarms.extend(
        status
            .turned_away
            .iter()
            .filter_map(|(addr, why)| of_refusal(addr, why)),
    );
    let disk = of_disk(status.disk, admin.identity.node, "this node", &snapshot);
    alarms.extend(disk.or_else(|| of_free_space(space?)));
    alarms.extend(of_expiry(&status, &snapshot, cluster_now()));
    alarms.extend(of_peers(admin, &snapshot));
    alarms.extend(of_upgrade(admin));
    alarms.extend(of_cancellation(&snapshot));

    for mismatch in config_mismatches(snapshot.layout.version(), &admin.identity.configured) {
        alarms.push(AlarmKind::ConfigMismatch.raise(&mismatch).about(mismatch));
    }

    for bucket in snapshot
        .buckets()
        .into_iter()
        .filter(|bucket| bucket.closed.is_some())
    {
        let name = bucket.name();
        let text = format!(
            "bucket {name} is being deleted and rejects writes: `troupe bucket delete {name}` \
             finishes the deletion now; otherwise it finishes once enough nodes report whether \
             the bucket is empty"
        );
        alarms.push(AlarmKind::BucketClosed.raise(text).about(name));
    }

    alarms.sort_unstable();
    alarms.dedup();
    alarms
}

/// Returns the `removed` alarm if this node was removed from the layout.
///
/// The node may have been disconnected before it received the last step of its removal. The alarm
/// is therefore also raised if the node does not serve requests and a peer has rejected it as
/// removed.
fn of_removal(admin: &Admin, status: &NodeStatus) -> Option<Alarm> {
    let is_refused = !admin.control.serves()
        && status
            .turned_away
            .iter()
            .any(|(_, why)| *why == Goodbye::Removed);
    (status.is_removed || is_refused).then(|| {
        AlarmKind::Removed.raise(format!(
            "this node was removed from the layout, and the other nodes reject its connections: \
             stop it, or run `troupe node connect {}@{}` on a node of the cluster and give it a \
             role again",
            admin.identity.node, admin.identity.rpc_addr
        ))
    })
}

fn of_service_while_cut_off(admin: &Admin) -> Option<Alarm> {
    (admin.control.serves() && !admin.control.is_current()).then(|| {
        AlarmKind::NodeIsolated.raise(
            "this node has no contact with a majority of the nodes with a role. Its consistency \
             mode lets it keep serving with the access keys that it knows, but it receives no \
             revocations: repair its network, or start the other nodes",
        )
    })
}

/// Returns an alarm for the root cause if this node cannot serve all requests, for example because
/// it has no role or shards are unavailable. `served` is the number of available shards.
fn of_service(admin: &Admin, snapshot: &ControlSnapshot, served: usize) -> Option<Alarm> {
    let node = admin.identity.node;
    if snapshot.lacks_role(node) {
        return Some(AlarmKind::NoRole.raise(format!(
            "this node has no role, so it knows no buckets or keys and serves no clients: on a node that has a role, run \
             `troupe layout assign {node}` with a zone and a capacity, then `troupe layout apply`"
        )));
    }

    if admin.control.is_waking() {
        return None;
    }
    if !admin.control.serves() {
        return Some(match admin.control.status().readiness {
            Readiness::AgreedAt(_) => AlarmKind::NodeIsolated.raise(
                "this node has not heard from a majority of the nodes with a role for a minute, \
                 and refuses all requests: repair its network, or start the other nodes",
            ),
            _ => AlarmKind::Joining.raise(
                "this node is waiting for contact with the other nodes and serves no requests yet: start them, or connect \
                 to a running one with `troupe node connect ID@HOST:PORT`. If they run and were restored too, run \
                 `troupe repair accept-data-loss` on each",
            ),
        });
    }

    if !snapshot.layout.is_assigned() {
        return Some(AlarmKind::NoLayout.raise(
            "No nodes currently have a role in the cluster: give them one with `troupe layout assign`, then `troupe layout \
             apply`",
        ));
    }

    (served < SHARD_COUNT).then(|| {
        let advice = match admin.node.peers().is_empty() {
            true => "the other alarms give the reason",
            false => "start the nodes that are down, or repair the network to them",
        };
        AlarmKind::ShardsUnavailable.raise(format!(
            "{served} of {SHARD_COUNT} shards can be read and written through this node: {advice}"
        ))
    })
}

fn of_refusal(addr: &str, why: &Goodbye) -> Option<Alarm> {
    let alarm = match why {
        Goodbye::RpcSecretMismatch => AlarmKind::RpcSecretMismatch.raise(format!(
            "the node at {addr} has a different `rpc_secret`: give both nodes the same secret, \
             and restart them"
        )),
        Goodbye::ClusterIdMismatch => AlarmKind::ClusterIdMismatch.raise(format!(
            "the node at {addr} belongs to another cluster: correct the address, or remove it from `bootstrap_peers`. If \
             one of the two nodes is to join the other's cluster without its own data, stop it, move everything out of its \
             `metadata_dir`, run `troupe node init`, and start it"
        )),
        Goodbye::FormatVersionMismatch(mismatch) => {
            AlarmKind::FormatVersionMismatch.raise(format!("there is no link to the peer at {addr}: {mismatch}"))
        }
        Goodbye::Removed | Goodbye::Oneself | Goodbye::Malformed | Goodbye::Stopping => return None,
    };
    Some(alarm.about(addr))
}

fn of_disk(disk: DiskState, id: NodeId, node: &str, snapshot: &ControlSnapshot) -> Option<Alarm> {
    match disk {
        DiskState::Writable => None,
        DiskState::Full => Some(AlarmKind::DiskFull.raise(format!(
            "the disk of {node} is full, and it stores nothing new: free space on it, raise `lmdb_map_size`, or give the \
             node less capacity with `troupe layout assign`"
        ))),
        DiskState::Stuck => Some(AlarmKind::DiskStalled.raise(format!(
            "the disk of {node} has completed no write for seconds: check the machine's kernel \
             log, and restart the machine. If the log shows that the disk is failing, replace it"
        ))),
        DiskState::StoreMissing => Some(of_missing_store(id, node, snapshot)),
    }
}

/// Builds the `store_missing` alarm for the node `id`, which the text calls `node`.
///
/// The deleted files that the node still has open disappear when it stops, so the advice depends on
/// whether other nodes have replicas of all its data.
fn of_missing_store(id: NodeId, node: &str, snapshot: &ControlSnapshot) -> Alarm {
    const EXPORT: &str = "`troupe backup create --plaintext-secrets DIRECTORY`";
    let layout = &snapshot.layout;
    let next_step = if layout.is_assigned() && !layout.may_have_unreplicated_writes(id) {
        format!(
            "Otherwise stop the node, move everything except `node_key` out of `metadata_dir`, and start the node, which \
             fetches its data from the other replicas. If `node_key` is gone too, run `troupe node init` before the start, \
             and `troupe layout replace OLD NEW` after it. If other nodes have lost data too, first export it with {EXPORT}"
        )
    } else {
        format!(
            "Otherwise DO NOT STOP OR RESTART the node, because its open files may be the last copy of the data: first \
             export the data with {EXPORT}"
        )
    };
    AlarmKind::StoreMissing.raise(format!(
        "the store's files of {node} were removed or replaced, so it rejects all writes. If they were only moved or \
         hidden by a mount, undo that. {next_step}. If `metadata_dir` itself is gone, create it again for the node's \
         user, so that commands can reach the node"
    ))
}

fn of_free_space(FreeSpaceResp { available, total }: FreeSpaceResp) -> Option<Alarm> {
    (available < total / 100 * DISK_AVAILABLE_PERCENT_MIN).then(|| {
        AlarmKind::DiskLow.raise(format!(
            "the disk of this node has {} available, less than {DISK_AVAILABLE_PERCENT_MIN} %: free space on it or add a \
             node; `troupe bucket list` shows what fills it",
            Bytes(available)
        ))
    })
}

fn of_peers(admin: &Admin, snapshot: &ControlSnapshot) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    let peers = admin.node.peers();
    let ours = admin.identity.build.to_string();
    for (id, peer) in &peers {
        let node = label(*id, Some(peer));
        alarms.extend(of_disk(peer.disk, *id, &node, snapshot).map(|alarm| alarm.about(id)));

        if peer.link_losses >= LINK_LOSSES_REPORTED {
            let text = format!(
                "the link to {node} fails repeatedly: check the MTU between the two nodes, \
                 because a tunnel may drop large packets, and check whether one of the nodes hangs"
            );
            alarms.push(AlarmKind::LinkBroken.raise(text).about(id));
        }

        let ahead_ms = peer.clock_ahead_ms.unwrap_or(0);
        if peer.state.is_up() && ahead_ms.unsigned_abs() > CLOCKS_APART_MS {
            let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs() / 1000;
            let text = format!(
                "the clock of {node} is {seconds} s {side} this node's: synchronise both with a time server"
            );
            alarms.push(AlarmKind::ClockSkew.raise(text).about(id));
        }

        if let Some(theirs) = peer
            .version
            .as_ref()
            .filter(|theirs| peer.state.is_up() && **theirs != ours)
        {
            let text =
                format!("{node} runs {theirs}, but this node runs {ours}: upgrade the older node");
            alarms.push(AlarmKind::BuildMismatch.raise(text).about(id));
        }
    }

    let is_running = |id: &&NodeId| {
        **id == admin.identity.node
            || peers
                .get(*id)
                .is_some_and(|peer| peer.state != PeerLiveness::Down)
    };
    let has_majority =
        snapshot.voters.iter().filter(is_running).count() > snapshot.voters.len() / 2;
    let with_role = snapshot
        .layout
        .version()
        .roles
        .keys()
        .filter(|id| **id != admin.identity.node);
    alarms
        .extend(with_role.filter_map(|id| of_absence(snapshot, *id, peers.get(id), has_majority)));
    alarms
}

/// Returns a `node_down` or `link_broken` alarm if the node `id`, which has a role, is not up.
///
/// The text suggests a layout change only if `has_majority` is set, because a cluster without a
/// majority of its voters rejects all layout changes.
fn of_absence(
    snapshot: &ControlSnapshot,
    id: NodeId,
    peer: Option<&PeerInfo>,
    has_majority: bool,
) -> Option<Alarm> {
    let state = peer.map_or(PeerLiveness::Down, |peer| peer.state);
    if state.is_up() {
        return None;
    }

    let node = label(id, peer);
    let (kind, mut text) = if state == PeerLiveness::NotConnected {
        let addr = peer
            .and_then(|peer| peer.addr.as_deref())
            .unwrap_or("HOST:PORT");
        let text = format!(
            "this node has no link to {node}, which other nodes report as running: check the network and the firewalls \
             between the two, or correct the address in `troupe node connect {id}@{addr}`"
        );
        (AlarmKind::LinkBroken, text)
    } else {
        let last_resort = if has_majority {
            format!("If it is lost for good, replace it with `troupe layout replace {id} NEW`")
        } else {
            LOST_MAJORITY_ADVICE.to_owned()
        };
        let text = format!(
            "{node} has a role and is down, or cut off from every node that this one reaches: \
             repair the network, or start it. {last_resort}"
        );
        (AlarmKind::NodeDown, text)
    };

    let newest = snapshot.layout.version().number;
    let was_just_added = snapshot
        .layout
        .cancellation(newest)
        .is_some_and(|(_, back)| !back.roles.contains_key(&id));
    if was_just_added && has_majority {
        text += &format!(", or undo the change with `troupe layout cancel --version {newest}`");
    }
    Some(kind.raise(text).about(id))
}

fn label(id: NodeId, peer: Option<&PeerInfo>) -> String {
    match peer.and_then(|peer| peer.hostname.as_ref()) {
        Some(hostname) => format!("node {id} ({hostname})"),
        None => format!("node {id}"),
    }
}

fn of_upgrade(admin: &Admin) -> Option<Alarm> {
    let status = upgrade::status(admin);
    let version = status.target_format_version;
    let mut with_role = status.nodes.iter().filter(|node| node.has_role);
    let is_held_up = with_role.any(|node| node.obstacle(version).is_some());
    let text = match status.state {
        UpgradeState::Finalized => return None,
        // This takes only a moment, and every new cluster passes through it.
        UpgradeState::Finalizing if !is_held_up => return None,
        UpgradeState::Unfinalized => format!(
            "the upgrade to format version {version} is not finalised, so nodes can still be \
             downgraded: once all nodes run the new build and work well, run `troupe upgrade \
             finalize`"
        ),
        UpgradeState::Finalizing => format!(
            "format version {version} is finalised, and takes effect once every node with a role \
             runs the new build and has upgraded its store: `troupe upgrade status` shows the \
             nodes"
        ),
    };
    Some(AlarmKind::UpgradeUnfinalized.raise(text).about(version))
}

fn of_cancellation(snapshot: &ControlSnapshot) -> Option<Alarm> {
    let version = snapshot.cancelled_version?;
    let cancelled = snapshot
        .layout_history
        .iter()
        .find(|cancelled| cancelled.number == version)?;
    let nodes = cancelled
        .roles
        .keys()
        .filter(|node| !snapshot.layout.version().roles.contains_key(node));
    let nodes = nodes.map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    let text = format!(
        "layout version {version} was cancelled, because writes had waited a minute for its new \
         nodes. No acknowledged write is lost. To retry the change, start those nodes ({nodes}), \
         `troupe node connect` them, and assign and apply their roles again; to abandon it, run \
         `troupe layout revert`"
    );
    Some(AlarmKind::LayoutCancelled.raise(text).about(version))
}

/// Returns alarms for certificates that have expired or expire soon, and for access keys and admin
/// tokens that expire soon.
fn of_expiry(status: &NodeStatus, snapshot: &ControlSnapshot, now: WallMs) -> Vec<Alarm> {
    let left = |expires_ms: u64| Duration::from_millis(expires_ms.saturating_sub(now.0));
    let mut alarms = Vec::new();

    for (port, expires) in status
        .certificates
        .iter()
        .filter(|(_, at)| left(at.0) < CERTIFICATE_NOTICE)
    {
        let at = rfc3339(expires.0);
        let (kind, state) = match left(expires.0) {
            Duration::ZERO => (
                AlarmKind::CertificateExpired,
                format!("expired at {at}, and clients refuse it"),
            ),
            _ => (AlarmKind::CertificateExpires, format!("expires at {at}")),
        };
        let text = format!(
            "the certificate in `{port}.tls_cert_file` {state}: renew it, and the node reloads the file"
        );
        alarms.push(kind.raise(text).about(format!("{port} {at}")));
    }

    for ExpiringKey {
        expires_ms,
        command,
        id,
        name,
    } in next_keys(snapshot, now)
    {
        if left(expires_ms) < KEY_NOTICE {
            let at = rfc3339(expires_ms);
            let text = format!(
                "{command} {id} ({name:?}) expires at {at}: if it is still needed, run `troupe {command} set {id} \
                 --expires-in 90d`"
            );
            alarms.push(
                AlarmKind::KeyExpires
                    .raise(text)
                    .about(format!("{expires_ms:020} {id}")),
            );
        }
    }
    alarms
}

/// Writes the `troupe_alarms` metric: the number of alarms of each kind. Every kind has a series
/// even if its count is zero, so that alert rules can rely on the series.
pub(super) fn write(alarms: &[Alarm], out: &mut Exposition) {
    let samples = AlarmKind::ALL.iter().map(|kind| {
        let count = alarms.iter().filter(|alarm| alarm.kind == *kind).count();
        (
            [
                ("alarm", kind.name().to_owned()),
                ("severity", kind.severity().to_owned()),
            ],
            count as u64,
        )
    });
    let help = "Conditions that need an operator, by kind: `troupe status` gives the next step.";
    out.gauges("troupe_alarms", help, samples);
}

/// An access key or an admin token with an expiration.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct ExpiringKey {
    expires_ms: u64,
    /// The `troupe` subcommand that manages the key or token: `key` or `admin-token`.
    command: &'static str,
    id: String,
    name: String,
}

pub(super) fn write_expiries(admin: &Admin, now: WallMs, out: &mut Exposition) {
    let ports = admin
        .node
        .status()
        .certificates
        .into_iter()
        .map(|(port, at)| ([("port", port.to_owned())], at.0 / 1000));
    out.gauges(
        "troupe_certificate_expiry_timestamp_seconds",
        "When the certificate that a port uses expires.",
        ports,
    );
    // The metric has no id label, because metrics are often readable by the whole network.
    let next = next_keys(&admin.control.snapshot(), now)
        .first()
        .map(|key| ([], key.expires_ms / 1000));
    out.gauges(
        "troupe_key_expiry_timestamp_seconds",
        "When the next access key or admin token expires.",
        next,
    );
}

/// Returns up to [`EXPIRING_KEYS_MAX`] access keys and admin tokens, in the order in which they
/// will expire.
///
/// Keys and tokens that have already expired are omitted, because setting an expiration is also the
/// way to disable a key. Keys that an import created for its own use are omitted too.
fn next_keys(control: &ControlSnapshot, now: WallMs) -> Vec<ExpiringKey> {
    let expiring = |command, id: &dyn ToString, name: &FreeText, expires_ms: Option<u64>| {
        let expires_ms = expires_ms.filter(|ms| *ms > now.0)?;
        Some(ExpiringKey {
            expires_ms,
            command,
            id: id.to_string(),
            name: name.to_string(),
        })
    };

    let keys = control
        .keys()
        .into_iter()
        .filter(|key| !key.name.as_str().starts_with(IMPORT_KEY_NAME));
    let keys = keys.map(|key| expiring("key", &key.id, &key.name, key.expires_ms));
    let tokens = control
        .admin_tokens()
        .map(|token| expiring("admin-token", &token.id, &token.name, token.expires_ms));

    let mut all: Vec<_> = keys.chain(tokens).flatten().collect();
    all.sort_unstable();
    all.truncate(EXPIRING_KEYS_MAX);
    all
}
