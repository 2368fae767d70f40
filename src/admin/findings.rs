//! Findings: the conditions that an operator should know about. `troupe status`, `troupe alarms`, `/readyz`, the
//! metrics and the log all use this one list.
//!
//! The text of a finding states the condition and then the next step.

use super::dates::rfc3339;
use super::health::config_mismatches;
use super::limits::{
    CERTIFICATE_NOTICE, DISK_AVAILABLE_PERCENT_MIN, EXPIRING_KEYS_MAX, KEY_NOTICE, QUOTA_NOTICE_PERCENT,
};
use super::model::{FindingResp, FreeSpaceResp, UpgradeState};
use super::{Admin, PeerLiveness, upgrade};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, wall_now};
use troupe_base::ids::NodeId;
use troupe_base::limits::SHARD_COUNT;
use troupe_config::Bytes;
use troupe_config::duration;
use troupe_control::{ControlSnapshot, FreeText, Readiness};
use troupe_garage::limits::AGE_ALARM;
use troupe_garage::{FollowerStatus, IMPORT_KEY_NAME};
use troupe_gateway::metrics::Exposition;
use troupe_transport::{DiskState, Duplicate, Goodbye, VersionMismatch};

/// The clock skew from which it is reported. Dots and timestamps from a node whose clock is ahead win over later writes
/// of other nodes.
const CLOCKS_APART_MS: u64 = 60_000;

/// The base interval between updates of the log. Each update queries all other nodes, so larger clusters update less
/// often.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Added to the interval for each other node.
const LOG_INTERVAL_PER_NODE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Severity {
    /// Clients are refused, or data is in danger.
    Critical,
    /// One more failure, or some time, makes it critical.
    Warning,
    /// An operator has to act, but nothing is at risk.
    Notice,
}

impl Severity {
    /// The name used in metric labels and log lines.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Notice => "notice",
        }
    }
}

/// A node, as messages name it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct NodeLabel {
    id: NodeId,
    hostname: Option<String>,
}

impl std::fmt::Display for NodeLabel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {}", self.id)?;
        self.hostname.as_ref().map_or(Ok(()), |name| write!(f, " ({name})"))
    }
}

/// A condition that an operator should know about. The most urgent variants come first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub(crate) enum Finding {
    /// Two processes have one identity.
    #[error(
        "{0}: empty the `metadata_dir` of the copy, which turns it into a new node, or leave it stopped; to keep the \
         copy instead, stop it and start the original again"
    )]
    Duplicate(Duplicate),
    /// Clients are refused.
    #[error(
        "{served} of {SHARD_COUNT} shards can be read and written through this node: start the nodes that are down, \
         or repair the network to them"
    )]
    NotServed {
        /// The number of shards that are served.
        served: usize,
    },
    /// This node has lost contact with the majority.
    #[error(
        "this node has not heard from a majority of the nodes with a role for a minute, and refuses all requests: \
         repair its network, or start the others"
    )]
    CutOff,
    /// This node knows peers but has not yet heard from enough of them.
    #[error(
        "this node is waiting for contact with the other nodes and serves no requests yet: start them, or connect to \
         a running one with `troupe node connect ID@HOST:PORT`. If they run and were restored too, run \
         `troupe repair lost-data` on each"
    )]
    Joining,
    /// A peer refuses this node's proof of the secret.
    #[error("the node at {addr} has another `rpc_secret`: give both the same one, and start them again")]
    WrongSecret {
        /// The peer's address.
        addr: String,
    },
    /// A peer has a different first layout.
    #[error(
        "the node at {addr} belongs to another cluster: to move one of the two nodes to the other's cluster, stop it, \
         empty its `metadata_dir` (data that only it holds is lost) and start it; otherwise remove the address from \
         `bootstrap_peers`"
    )]
    OtherCluster {
        /// The peer's address.
        addr: String,
    },
    /// This node or a peer is too old or too new.
    #[error("there is no link to the peer at {addr}: {mismatch}")]
    OtherVersion {
        mismatch: VersionMismatch,
        /// The peer's address.
        addr: String,
    },
    /// A disk is full. `None` means this node's disk.
    #[error(
        "the disk of {} is full, and it stores nothing new: free space on it, raise `lmdb_map_size`, or give the node \
         less capacity with `troupe layout assign`", of(.0)
    )]
    DiskFull(Option<NodeLabel>),
    /// A disk hangs. `None` means this node's disk.
    #[error(
        "the disk of {} has completed no write for seconds: check the machine's kernel log, and replace the disk or \
         start the machine again", of(.0)
    )]
    DiskStuck(Option<NodeLabel>),
    /// A node with a role is down or unreachable.
    #[error(
        "{node} has a role and is {state}: start it, or replace it with `troupe layout replace {} NEW`{}", .node.id,
        or_withdraw(*.under_way)
    )]
    NodeAway {
        node: NodeLabel,
        state: &'static str,
        /// The newest layout version, if withdrawing it would take the node's role away.
        under_way: Option<u64>,
    },
    /// The nodes withdrew a layout version by themselves.
    #[error(
        "layout version {version} was withdrawn, because writes had waited a minute for its new nodes. No acknowledged \
         write is lost. To repeat the change, start those nodes ({nodes}), `troupe node connect` them, and assign and apply \
         their roles again; to do without it, run `troupe layout revert`"
    )]
    LayoutWithdrawn {
        version: u64,
        /// The ids of the nodes that lost their roles.
        nodes: String,
    },
    /// This node is excluded from some or all read quorums.
    #[error("{0}: start its peers, or accept the data loss with `troupe repair lost-data`")]
    DataLoss(String),
    /// The configuration file differs from the layout, which takes precedence.
    #[error("{0}")]
    OtherConfiguration(String),
    /// A clock is wrong.
    #[error("the clock of {node} is {seconds} s {side} this node's: synchronise both with a time server")]
    ClockOff {
        /// The node whose clock differs.
        node: NodeLabel,
        /// The difference.
        seconds: u64,
        /// `ahead of` or `behind`.
        side: &'static str,
    },
    /// This node's wall clock has jumped.
    #[error(
        "this node's clock has jumped {side} by {seconds} s, and values may expire late for an hour: correct the clock, \
         or confirm it with `troupe repair trust-clock`"
    )]
    ClockJumped {
        /// The size of the jump.
        seconds: u64,
        /// `ahead` or `back`.
        side: &'static str,
    },
    /// This node started long after it last ran, and no peers confirm its clock. Holds the seconds in between.
    #[error(
        "by its clock, this node was stopped for {}: for an hour, values that expire are hidden but deleted late, \
         and range polls learn of them late. If the clock is right, confirm it with `troupe repair trust-clock`",
        duration(*.0)
    )]
    ClockUnconfirmed(u64),
    /// This node's disk is nearly full. Holds the available bytes.
    #[error(
        "the disk of this node has {} available, less than {DISK_AVAILABLE_PERCENT_MIN} %: free space on it or add a \
         node; `troupe bucket list` shows what fills it", Bytes(*.0)
    )]
    DiskLow(u64),
    /// A bucket's quota is nearly full. Holds its name.
    #[error(
        "bucket {0} uses {QUOTA_NOTICE_PERCENT} % of a quota or more: `troupe bucket largest {0}` shows what fills it, and \
         `troupe bucket set-quotas` raises it"
    )]
    BucketQuotaLow(String),
    /// A key's limit of stored bytes is nearly reached. Holds its id, the bytes used, and the limit.
    #[error(
        "key {0} uses {1} of its {2} stored bytes: `troupe bucket largest` shows what fills its \
         buckets, and `troupe key set {0} --stored-bytes` raises the limit"
    )]
    KeyQuotaLow(String, u64, u64),
    /// The last automatic snapshot failed. Holds the reason.
    #[error("the automatic snapshot of this node failed, and is tried again within a minute: {0}")]
    SnapshotFailed(String),
    /// This node's last attempt at the continuous backup failed. Holds the reason.
    #[error("the continuous backup failed on this node, and is tried again: {0}")]
    BackupFailed(String),
    /// The continuous backup is behind. Holds the seconds since the last one.
    #[error(
        "no backup was completed for {}, so newer writes could not be restored: `troupe worker list` on each node shows \
         which one ships. The first backup of a large store takes a while", duration(*.0)
    )]
    BackupLate(u64),
    /// The last round of following Garage could not read or import something. Holds the reason.
    #[error("Garage is not followed fully: {0}")]
    GarageFailed(String),
    /// The follower of Garage is behind. Holds the seconds.
    #[error(
        "keys and buckets were last compared with Garage's {} ago, so a key that was revoked there may still work here: \
         check Garage, and `troupe garage follow` if you run it", duration(*.0)
    )]
    GarageLate(u64),
    #[error(
        "the certificate in `{port}.tls_cert_file` expired at {}, and clients refuse it: renew it and send the node SIGHUP",
        rfc3339(*.expires_ms)
    )]
    CertificateExpired { port: &'static str, expires_ms: u64 },
    /// Clients will refuse the certificate of a port soon.
    #[error(
        "the certificate in `{port}.tls_cert_file` expires at {}: renew it and send the node SIGHUP", rfc3339(*.expires_ms)
    )]
    CertificateExpires { port: &'static str, expires_ms: u64 },
    /// An access key or an admin token will be refused soon.
    #[error(
        "{command} {id} ({name:?}) expires at {at}: if it is still needed, run `troupe {command} set {id} --expires-in 90d`",
        command = .0.command, id = .0.id, name = .0.name, at = rfc3339(.0.expires_ms)
    )]
    KeyExpires(ExpiringKey),
    #[error(
        "bucket {0} is being deleted and takes no writes: `troupe bucket delete {0}` finishes that now; otherwise it \
         finishes once enough nodes report whether the bucket is empty"
    )]
    BucketClosed(String),
    /// An upgrade is incomplete.
    #[error("{node} runs {theirs}, this one {ours}: upgrade the older one")]
    OtherProgram {
        node: NodeLabel,
        /// The version that it runs.
        theirs: String,
        /// The version that this node runs.
        ours: String,
    },
    /// Some node supports this newer format version.
    #[error(
        "the upgrade to format version {0} is not finalised, so nodes can still go back: once all run the new program and \
         work well, run `troupe upgrade finalize`"
    )]
    UpgradeUnfinalized(u8),
    /// This format version is finalised, but not active.
    #[error(
        "format version {0} is finalised, and is used once every node with a role runs the new program and has raised its \
         store: `troupe upgrade status` shows the nodes"
    )]
    UpgradeFinalizing(u8),
    /// An operator removed this node from the layout.
    #[error(
        "this node was removed from the layout, and the others refuse its connections: stop it, or run `troupe node \
         connect {0}` on a node of the cluster and give it a role again"
    )]
    Removed(String),
    /// There is no layout.
    #[error(
        "No nodes currently have a role in the cluster: give them one with `troupe layout assign`, then `troupe layout apply`"
    )]
    NoLayout,
    /// There is a layout, and this node is not in it.
    #[error(
        "this node has no role, so it knows no buckets or keys and serves no clients: on a node that has a role, run `troupe layout \
         assign {0}` with a zone and a capacity, then `troupe layout apply`"
    )]
    NoRole(NodeId),
}

fn of(node: &Option<NodeLabel>) -> String {
    node.as_ref().map_or_else(|| "this node".to_owned(), NodeLabel::to_string)
}

/// Every kind of finding, by its name in the metrics. Each has a series, so alerts can rely on it.
const KINDS: [(&str, Severity); 32] = [
    ("duplicate", Severity::Critical),
    ("not_served", Severity::Critical),
    ("cut_off", Severity::Critical),
    ("joining", Severity::Warning),
    ("wrong_secret", Severity::Critical),
    ("other_cluster", Severity::Critical),
    ("other_version", Severity::Critical),
    ("disk_full", Severity::Critical),
    ("disk_stuck", Severity::Critical),
    ("node_away", Severity::Warning),
    ("data_loss", Severity::Warning),
    ("other_configuration", Severity::Warning),
    ("clock_off", Severity::Warning),
    ("bucket_closed", Severity::Warning),
    ("other_program", Severity::Notice),
    ("removed", Severity::Notice),
    ("no_layout", Severity::Notice),
    ("disk_low", Severity::Warning),
    ("certificate_expired", Severity::Critical),
    ("certificate_expires", Severity::Warning),
    ("key_expires", Severity::Warning),
    ("no_role", Severity::Notice),
    ("clock_jumped", Severity::Notice),
    ("clock_unconfirmed", Severity::Notice),
    ("snapshot_failed", Severity::Warning),
    ("layout_withdrawn", Severity::Warning),
    ("backup_failed", Severity::Warning),
    ("backup_late", Severity::Warning),
    ("garage_failed", Severity::Warning),
    ("garage_late", Severity::Warning),
    ("quota_low", Severity::Warning),
    ("upgrade_unfinalized", Severity::Notice),
];

impl Finding {
    /// The name and severity of the finding.
    pub(crate) fn kind(&self) -> (&'static str, Severity) {
        KINDS[match self {
            Finding::Duplicate(_) => 0,
            Finding::NotServed { .. } => 1,
            Finding::CutOff => 2,
            Finding::Joining => 3,
            Finding::WrongSecret { .. } => 4,
            Finding::OtherCluster { .. } => 5,
            Finding::OtherVersion { .. } => 6,
            Finding::DiskFull(_) => 7,
            Finding::DiskStuck(_) => 8,
            Finding::NodeAway { .. } => 9,
            Finding::DataLoss(_) => 10,
            Finding::OtherConfiguration(_) => 11,
            Finding::ClockOff { .. } => 12,
            Finding::BucketClosed(_) => 13,
            Finding::OtherProgram { .. } => 14,
            Finding::Removed(_) => 15,
            Finding::NoLayout => 16,
            Finding::DiskLow(_) => 17,
            Finding::CertificateExpired { .. } => 18,
            Finding::CertificateExpires { .. } => 19,
            Finding::KeyExpires(_) => 20,
            Finding::NoRole(_) => 21,
            Finding::ClockJumped { .. } => 22,
            Finding::ClockUnconfirmed(_) => 23,
            Finding::SnapshotFailed(_) => 24,
            Finding::LayoutWithdrawn { .. } => 25,
            Finding::BackupFailed(_) => 26,
            Finding::BackupLate(_) => 27,
            Finding::GarageFailed(_) => 28,
            Finding::GarageLate(_) => 29,
            Finding::BucketQuotaLow(_) | Finding::KeyQuotaLow(..) => 30,
            Finding::UpgradeUnfinalized(_) | Finding::UpgradeFinalizing(_) => 31,
        }]
    }

    /// The finding without the details that change while it lasts.
    fn subject(&self) -> Finding {
        match self.clone() {
            Finding::KeyQuotaLow(key, ..) => Finding::KeyQuotaLow(key, 0, 0),
            Finding::NotServed { .. } => Finding::NotServed { served: 0 },
            Finding::DataLoss(_) => Finding::DataLoss(String::new()),
            Finding::ClockOff { node, side, .. } => Finding::ClockOff { node, seconds: 0, side },
            Finding::ClockJumped { side, .. } => Finding::ClockJumped { seconds: 0, side },
            Finding::ClockUnconfirmed(_) => Finding::ClockUnconfirmed(0),
            Finding::NodeAway { node, .. } => Finding::NodeAway { node, state: "", under_way: None },
            Finding::DiskLow(_) => Finding::DiskLow(0),
            Finding::SnapshotFailed(_) => Finding::SnapshotFailed(String::new()),
            Finding::BackupFailed(_) => Finding::BackupFailed(String::new()),
            Finding::BackupLate(_) => Finding::BackupLate(0),
            Finding::GarageFailed(_) => Finding::GarageFailed(String::new()),
            Finding::GarageLate(_) => Finding::GarageLate(0),
            Finding::UpgradeFinalizing(version) => Finding::UpgradeUnfinalized(version),
            other => other,
        }
    }
}

fn or_withdraw(version: Option<u64>) -> String {
    let advice = |version| format!(", or undo the change with `troupe layout withdraw --version {version}`");
    version.map(advice).unwrap_or_default()
}

impl From<&Finding> for FindingResp {
    fn from(found: &Finding) -> FindingResp {
        let (finding, severity) = found.kind();
        FindingResp {
            finding: finding.to_owned(),
            severity: severity.word().to_owned(),
            text: found.to_string(),
        }
    }
}

/// Logs a line when a finding appears and another when it is resolved. Findings that last only seconds, as after a
/// start, are not logged. Runs forever.
pub async fn keep_logging(admin: Admin) {
    let mut before = BTreeSet::new();
    let mut logged = BTreeSet::new();
    loop {
        let others = u32::try_from(admin.view.peers().len()).unwrap_or(u32::MAX);
        sleep(LOG_INTERVAL.saturating_add(LOG_INTERVAL_PER_NODE.saturating_mul(others))).await;
        let findings = all(&admin).await;
        for finding in findings.iter().filter(|finding| before.contains(&finding.subject())) {
            if logged.insert(finding.subject()) {
                let (name, severity) = finding.kind();
                let level = if severity == Severity::Notice { log::Level::Info } else { log::Level::Warn };
                log::log!(level, "{}, {name}: {finding}", severity.word());
            }
        }
        let now: BTreeSet<Finding> = findings.iter().map(Finding::subject).collect();
        logged.extract_if(.., |finding| !now.contains(finding)).for_each(|finding| {
            let (name, severity) = finding.kind();
            log::info!("{}, {name}: resolved", severity.word());
        });
        before = now;
    }
}

/// All current findings, the most urgent first. Queries the replicas.
pub(crate) async fn all(admin: &Admin) -> Vec<Finding> {
    let (served, space) = tokio::join!(admin.view.served(), admin.view.free_space());
    let mut findings = BTreeSet::new();
    findings.extend(admin.view.duplicates().into_iter().map(Finding::Duplicate));
    if is_removed(admin) {
        // A removed node's view of the cluster is outdated.
        let peer_addr = format!("{}@{}", admin.identity.node, admin.identity.rpc_addr);
        return findings.into_iter().chain([Finding::Removed(peer_addr)]).collect();
    }
    findings.extend(not_serving_finding(admin, served.by_quorum));
    findings.extend(admin.view.turned_away().into_iter().filter_map(|(addr, why)| turned_away(addr, why)));
    findings.extend(of_disk(admin.view.disk(), None).or_else(|| of_free_space(space?)));
    findings.extend(admin.view.automatic_snapshot_failure().map(Finding::SnapshotFailed));
    findings.extend(of_expiry(admin, wall_now()));
    findings.extend(admin.view.clock_jump_ms().map(|jump_ms| Finding::ClockJumped {
        seconds: jump_ms.unsigned_abs() / 1000,
        side: if jump_ms > 0 { "ahead" } else { "back" },
    }));
    findings.extend(admin.view.clock_start_gap_ms().map(|ms| Finding::ClockUnconfirmed(ms / 1000)));
    let snapshot = admin.control.snapshot();
    let has_role = snapshot.layout.is_assigned() && !snapshot.lacks_role(admin.identity.node);
    if let Some(FollowerStatus { age, problem }) = admin.garage.follower().filter(|_| has_role) {
        findings.extend((age > AGE_ALARM).then_some(Finding::GarageLate(age.as_secs())));
        findings.extend(problem.map(Finding::GarageFailed));
    }
    if let Some(backup) = admin.view.backup().filter(|_| has_role) {
        findings.extend(backup.is_late().then(|| Finding::BackupLate(backup.age().as_secs())));
        findings.extend(backup.failure.map(Finding::BackupFailed));
    }
    findings.extend(of_peers(admin, &snapshot));
    findings.extend(of_quotas(admin, &snapshot));
    findings.extend(of_upgrade(admin));
    findings.extend(of_withdrawal(&snapshot));
    findings.extend(admin.view.data_loss_warning().map(Finding::DataLoss));
    let unlike = config_mismatches(snapshot.layout.version(), admin.identity.configured);
    findings.extend(unlike.into_iter().map(Finding::OtherConfiguration));
    let closed = snapshot.buckets().into_iter().filter(|bucket| bucket.closed.is_some());
    findings.extend(closed.map(|bucket| Finding::BucketClosed(bucket.name())));
    let mut findings: Vec<Finding> = findings.into_iter().collect();
    findings.sort_by_key(|finding| finding.kind().1);
    findings
}

/// Whether an operator removed this node from the layout. It may have been disconnected before it received the last
/// step.
fn is_removed(admin: &Admin) -> bool {
    let is_removal = |(_, why): &(String, Goodbye)| *why == Goodbye::Removed;
    admin.view.is_removed() || (!admin.control.serves() && admin.view.turned_away().iter().any(is_removal))
}

/// If this node does not serve requests, the root cause.
fn not_serving_finding(admin: &Admin, served: usize) -> Option<Finding> {
    let snapshot = admin.control.snapshot();
    if snapshot.lacks_role(admin.identity.node) {
        return Some(Finding::NoRole(admin.identity.node));
    }
    if !admin.control.serves() {
        let has_agreed = matches!(admin.control.status().readiness, Readiness::AgreedAt(_));
        return Some(if has_agreed { Finding::CutOff } else { Finding::Joining });
    }
    if !snapshot.layout.is_assigned() {
        return Some(Finding::NoLayout);
    }
    (served < SHARD_COUNT).then_some(Finding::NotServed { served })
}

fn turned_away(addr: String, why: Goodbye) -> Option<Finding> {
    match why {
        Goodbye::WrongSecret => Some(Finding::WrongSecret { addr }),
        Goodbye::OtherCluster => Some(Finding::OtherCluster { addr }),
        Goodbye::OtherVersion(mismatch) => Some(Finding::OtherVersion { mismatch, addr }),
        Goodbye::Removed | Goodbye::Oneself | Goodbye::Malformed | Goodbye::Stopping => None,
    }
}

fn of_disk(disk: DiskState, node: Option<NodeLabel>) -> Option<Finding> {
    match disk {
        DiskState::Writable => None,
        DiskState::Full => Some(Finding::DiskFull(node)),
        DiskState::Stuck => Some(Finding::DiskStuck(node)),
    }
}

fn of_free_space(FreeSpaceResp { available, total }: FreeSpaceResp) -> Option<Finding> {
    (available < total / 100 * DISK_AVAILABLE_PERCENT_MIN).then_some(Finding::DiskLow(available))
}

fn of_peers(admin: &Admin, snapshot: &ControlSnapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    let peers = admin.view.peers();
    let named =
        |id: NodeId| NodeLabel { id, hostname: peers.get(&id).and_then(|peer| peer.hostname.clone()) };
    for (id, peer) in &peers {
        findings.extend(of_disk(peer.disk, Some(named(*id))));
        let ahead_ms = peer.clock_ahead_ms.unwrap_or(0);
        if peer.state.is_up() && ahead_ms.unsigned_abs() > CLOCKS_APART_MS {
            let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs() / 1000;
            findings.push(Finding::ClockOff { node: named(*id), seconds, side });
        }
        let ours = admin.identity.program.to_string();
        if let Some(theirs) = peer.version.clone().filter(|other| peer.state.is_up() && *other != ours) {
            findings.push(Finding::OtherProgram { node: named(*id), theirs, ours });
        }
    }
    let with_role = snapshot.layout.version().roles.keys().filter(|node| **node != admin.identity.node);
    for id in with_role {
        let state = peers.get(id).map_or(PeerLiveness::Down, |peer| peer.state);
        if !state.is_up() {
            let newest = snapshot.layout.version().number;
            let is_new =
                snapshot.layout.withdrawal(newest).is_some_and(|(_, back)| !back.roles.contains_key(id));
            findings.push(Finding::NodeAway {
                node: named(*id),
                state: state.word(),
                under_way: is_new.then_some(newest),
            });
        }
    }
    findings
}

fn of_quotas(admin: &Admin, snapshot: &ControlSnapshot) -> Vec<Finding> {
    let is_low = |used: u64, max: u64| used.saturating_mul(100) >= max.saturating_mul(QUOTA_NOTICE_PERCENT);
    let buckets = snapshot.buckets().into_iter().filter(|bucket| {
        let quota = admin.view.bucket_quota(bucket.id).unwrap_or_default();
        [quota.items, quota.bytes].into_iter().flatten().any(|limit| is_low(limit.used, limit.max))
    });
    let keys = snapshot.keys().into_iter().filter_map(|key| {
        let max = key.limits.stored_bytes?.get();
        let used = admin.view.stored_bytes_of_key(key);
        is_low(used, max).then(|| Finding::KeyQuotaLow(key.id.to_string(), used, max))
    });
    buckets.map(|bucket| Finding::BucketQuotaLow(bucket.name())).chain(keys).collect()
}

fn of_upgrade(admin: &Admin) -> Option<Finding> {
    let status = upgrade::status(admin);
    match status.state {
        UpgradeState::Finalized => None,
        UpgradeState::Unfinalized => Some(Finding::UpgradeUnfinalized(status.target_format_version)),
        UpgradeState::Finalizing => Some(Finding::UpgradeFinalizing(status.target_format_version)),
    }
}

fn of_withdrawal(snapshot: &ControlSnapshot) -> Option<Finding> {
    let version = snapshot.withdrawn_version?;
    let withdrawn = snapshot.layout_history.iter().find(|withdrawn| withdrawn.number == version)?;
    let nodes = withdrawn.roles.keys().filter(|node| !snapshot.layout.version().roles.contains_key(node));
    let nodes = nodes.map(NodeId::to_string).collect::<Vec<_>>().join(", ");
    Some(Finding::LayoutWithdrawn { version, nodes })
}

/// The certificates, access keys and admin tokens that expire soon.
fn of_expiry(admin: &Admin, now: WallMs) -> Vec<Finding> {
    let left = |expires_ms: u64| Duration::from_millis(expires_ms.saturating_sub(now.0));
    let certificates = admin.view.certificates().into_iter().filter_map(|(port, WallMs(expires_ms))| {
        if left(expires_ms).is_zero() {
            return Some(Finding::CertificateExpired { port, expires_ms });
        }
        (left(expires_ms) < CERTIFICATE_NOTICE).then_some(Finding::CertificateExpires { port, expires_ms })
    });
    let keys = next_keys(&admin.control.snapshot(), now).into_iter();
    let keys = keys.filter(|key| left(key.expires_ms) < KEY_NOTICE).map(Finding::KeyExpires);
    certificates.chain(keys).collect()
}

/// Writes one series for each kind, with the number of its findings.
pub(super) fn write(findings: &[Finding], out: &mut Exposition) {
    let samples = KINDS.into_iter().map(|(kind, severity)| {
        let count = findings.iter().filter(|finding| finding.kind().0 == kind).count();
        ([("finding", kind.to_owned()), ("severity", severity.word().to_owned())], count as u64)
    });
    let help = "Conditions that need an operator, by kind: `troupe status` gives the next step.";
    out.gauges("troupe_findings", help, samples);
}

/// An access key or an admin token with an expiration.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ExpiringKey {
    pub(super) expires_ms: u64,
    /// The command that manages it: `key` or `admin-token`.
    pub(super) command: &'static str,
    pub(super) id: String,
    pub(super) name: String,
}

pub(super) fn write_expiries(admin: &Admin, now: WallMs, out: &mut Exposition) {
    let ports =
        admin.view.certificates().into_iter().map(|(port, at)| ([("port", port.to_owned())], at.0 / 1000));
    out.gauges(
        "troupe_certificate_expiry_timestamp_seconds",
        "When the certificate that a port uses expires.",
        ports,
    );
    // Without ids: metrics are often open to the whole network.
    let next = next_keys(&admin.control.snapshot(), now).first().map(|key| ([], key.expires_ms / 1000));
    out.gauges(
        "troupe_key_expiry_timestamp_seconds",
        "When the next access key or admin token expires.",
        next,
    );
}

/// The keys and tokens that expire next, in that order. Expired ones are left out: an expiration is also the way to disable a key.
fn next_keys(control: &ControlSnapshot, now: WallMs) -> Vec<ExpiringKey> {
    let expiring = |command, id: &dyn ToString, name: &FreeText, expires_ms: Option<u64>| {
        let expires_ms = expires_ms.filter(|ms| *ms > now.0)?;
        Some(ExpiringKey { expires_ms, command, id: id.to_string(), name: name.to_string() })
    };
    let keys = control.keys().into_iter().filter(|key| !key.name.as_str().starts_with(IMPORT_KEY_NAME));
    let keys = keys.map(|key| expiring("key", &key.id, &key.name, key.expires_ms));
    let tokens =
        control.admin_tokens().map(|token| expiring("admin-token", &token.id, &token.name, token.expires_ms));
    let mut all: Vec<_> = keys.chain(tokens).flatten().collect();
    all.sort_unstable();
    all.truncate(EXPIRING_KEYS_MAX);
    all
}
