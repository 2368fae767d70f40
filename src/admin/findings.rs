//! What an operator should know: one list, from which `troupe status`, `troupe alarms`, `/readyz`, the metrics and the log are made.
//!
//! Each finding is a sentence of two halves: what is so, and the next step.

use super::dates::rfc3339;
use super::expiry::{self, ExpiringKey};
use super::health::{unlike_configured, version};
use super::limits::DISK_AVAILABLE_PERCENT_MIN;
use super::model::{FindingResp, FreeSpaceResp};
use super::{Admin, PeerState};
use crate::config::Bytes;
use crate::metrics::{Exposition, Kind};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;
use troupe_actors::clock::wall_now;
use troupe_actors::control::{ControlSnapshot, Readiness};
use troupe_actors::ids::NodeId;
use troupe_actors::limits::SHARD_COUNT;
use troupe_actors::transport::{DiskState, Duplicate, Goodbye};

/// How far apart clocks may be before somebody should know. Dots and stamps of nodes that are further ahead win over what
/// others write later.
const CLOCKS_APART_MS: u64 = 60_000;

/// How often the log is brought up to date: every node asks the others for it, so that many nodes do so less often.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Longer for each other node.
const LOG_INTERVAL_PER_NODE: Duration = Duration::from_millis(100);

/// How bad it is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Severity {
    /// Clients are refused, or data is in danger.
    Critical,
    /// One more failure, or some time, makes it critical.
    Warning,
    /// It waits for an operator.
    Notice,
}

impl Severity {
    /// As labels and lines name it.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Notice => "notice",
        }
    }
}

/// A node as people know it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Named {
    id: NodeId,
    hostname: Option<String>,
}

impl std::fmt::Display for Named {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {}", self.id)?;
        self.hostname.as_ref().map_or(Ok(()), |name| write!(f, " ({name})"))
    }
}

/// Something that an operator should know. The most urgent come first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub(crate) enum Finding {
    /// Two processes have one identity.
    #[error(
        "{0}: empty the `metadata_dir` of the copy, which makes it a node of its own, or leave it stopped; if the copy is the one \
         that goes on, stop it and start the original again"
    )]
    Duplicate(Duplicate),
    /// Clients are refused.
    #[error(
        "{served} of {SHARD_COUNT} shards can be read and written through this node: start the nodes that are away, or mend the \
         network to them"
    )]
    NotServed {
        /// Shards.
        served: usize,
    },
    /// It agreed with a majority, and not lately.
    #[error(
        "this node has not heard from a majority of the nodes with a role for a minute, and refuses all requests: mend its \
         network, or start the others"
    )]
    CutOff,
    /// It knows peers and has heard from none, or not from enough.
    #[error(
        "this node waits until it has heard from the others, and serves nothing yet: start them, or name one that runs with \
         `troupe node connect ID@HOST:PORT`"
    )]
    Joining,
    /// Peers refuse its proof.
    #[error("the node at {addr} has another `rpc_secret`: give both the same one, and start them again")]
    WrongSecret {
        /// Where.
        addr: String,
    },
    /// Peers have another first layout.
    #[error(
        "the node at {addr} belongs to another cluster: to have one of the two join the other's, stop it, empty its `metadata_dir` \
         (what only it holds is lost) and start it; else take the address out of `bootstrap_peers`"
    )]
    OtherCluster {
        /// Where.
        addr: String,
    },
    /// No common language.
    #[error("the node at {addr} speaks no version that this one speaks: upgrade the older one")]
    OtherVersion {
        /// Where.
        addr: String,
    },
    /// A disk has no room. `None`: this node's.
    #[error(
        "the disk of {} is full, and it stores nothing new: make room on it, raise `lmdb_map_size`, or give the node less \
         capacity with `troupe layout assign`", of(.0)
    )]
    DiskFull(Option<Named>),
    /// A disk hangs. `None`: this node's.
    #[error(
        "the disk of {} has answered no write for seconds: look into the machine's kernel log, and replace the disk or start the \
         machine again", of(.0)
    )]
    DiskStuck(Option<Named>),
    /// A node with a role does not run, or is not reached.
    #[error(
        "{node} has a role and is {state}: start it, or replace it with `troupe layout replace {} NEW`{}", .node.id,
        or_withdraw(*.under_way)
    )]
    NodeAway {
        /// Which.
        node: Named,
        /// How it is.
        state: &'static str,
        /// The newest layout version, if withdrawing it would take the node's role away.
        under_way: Option<u64>,
    },
    /// This node votes in no read, or not in all.
    #[error("{0}: start its peers, or accept that something is missing with `troupe repair lost-data`")]
    LostMemory(String),
    /// The file asks for something else than the layout, which counts.
    #[error("{0}")]
    OtherConfiguration(String),
    /// A clock is wrong.
    #[error("the clock of {node} is {seconds} s {side} this node's: have both follow a time server")]
    ClockOff {
        /// Whose.
        node: Named,
        /// By how much.
        seconds: u64,
        /// `ahead of` or `behind`.
        side: &'static str,
    },
    /// This node's disk is nearly full. Holds the available bytes.
    #[error(
        "the disk of this node has {} available, less than {DISK_AVAILABLE_PERCENT_MIN} %: make room on it or add a node; \
         `troupe bucket list` shows what fills it", Bytes(*.0)
    )]
    DiskLow(u64),
    /// Clients refuse the certificate of a port.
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
    /// A bucket is about to go.
    #[error(
        "bucket {0} is being deleted and takes no writes: `troupe bucket delete {0}` ends that now, else it ends by itself once enough \
         nodes say whether it is empty"
    )]
    BucketClosed(String),
    /// An upgrade is half way.
    #[error("{node} runs {theirs}, this one {}: upgrade the older one", version())]
    OtherProgram {
        /// Which.
        node: Named,
        /// What.
        theirs: String,
    },
    /// An operator took this node out of the layout.
    #[error(
        "this node was removed from the layout, and the others do not speak to it: stop it, or have a node of the cluster take it in \
         again with `troupe node connect {0}`, and give it a role"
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

fn of(node: &Option<Named>) -> String {
    node.as_ref().map_or_else(|| "this node".to_owned(), Named::to_string)
}

/// Every kind of finding, as metrics name it: alerts can rely on a series for each.
const KINDS: [(&str, Severity); 22] = [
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
    ("lost_memory", Severity::Warning),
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
];

impl Finding {
    /// Its name and how bad it is.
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
            Finding::LostMemory(_) => 10,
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
        }]
    }

    /// The same without what changes while it lasts.
    fn subject(&self) -> Finding {
        match self.clone() {
            Finding::NotServed { .. } => Finding::NotServed { served: 0 },
            Finding::LostMemory(_) => Finding::LostMemory(String::new()),
            Finding::ClockOff { node, side, .. } => Finding::ClockOff { node, seconds: 0, side },
            Finding::NodeAway { node, .. } => Finding::NodeAway { node, state: "", under_way: None },
            Finding::DiskLow(_) => Finding::DiskLow(0),
            other => other,
        }
    }
}

fn or_withdraw(version: Option<u64>) -> String {
    let advice =
        |version| format!(", or take the change back with `troupe layout withdraw --version {version}`");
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

/// Keeps the log up to date: a line when something begins, and one when it ends. What passes within seconds, as after a start, is not
/// told. Runs for ever.
pub(crate) async fn keep_logging(admin: Admin) {
    let (mut before, mut told) = (BTreeSet::new(), BTreeSet::new());
    loop {
        let others = u32::try_from(admin.view.peers().len()).unwrap_or(u32::MAX);
        sleep(LOG_INTERVAL.saturating_add(LOG_INTERVAL_PER_NODE.saturating_mul(others))).await;
        let findings = all(&admin).await;
        for finding in findings.iter().filter(|finding| before.contains(&finding.subject())) {
            if told.insert(finding.subject()) {
                let (name, severity) = finding.kind();
                let level = if severity == Severity::Notice { log::Level::Info } else { log::Level::Warn };
                log::log!(level, "{}, {name}: {finding}", severity.word());
            }
        }
        let now: BTreeSet<Finding> = findings.iter().map(Finding::subject).collect();
        told.extract_if(.., |finding| !now.contains(finding)).for_each(|finding| {
            let (name, severity) = finding.kind();
            log::info!("{}, {name}: it is over", severity.word());
        });
        before = now;
    }
}

/// Everything that an operator should know now, the most urgent first. The replicas are asked.
pub(crate) async fn all(admin: &Admin) -> Vec<Finding> {
    let served = admin.view.served().await.by_quorum;
    let mut findings = BTreeSet::new();
    findings.extend(admin.view.duplicates().into_iter().map(Finding::Duplicate));
    if is_removed(admin) {
        // Whatever it sees of the cluster is of the past.
        let place = format!("{}@{}", admin.identity.node, admin.identity.rpc_addr);
        return findings.into_iter().chain([Finding::Removed(place)]).collect();
    }
    findings.extend(of_standing(admin, served));
    findings.extend(admin.view.turned_away().into_iter().filter_map(|(addr, why)| turned_away(addr, why)));
    findings.extend(of_disk(admin.view.disk(), None).or_else(|| of_free_space(admin.view.free_space()?)));
    findings.extend(expiry::findings(admin, wall_now()));
    let snapshot = admin.control.snapshot();
    findings.extend(of_peers(admin, &snapshot));
    findings.extend(admin.view.memory_warning().map(Finding::LostMemory));
    let unlike = unlike_configured(snapshot.layout.version(), admin.identity.configured);
    findings.extend(unlike.into_iter().map(Finding::OtherConfiguration));
    let closed = snapshot.buckets().into_iter().filter(|bucket| bucket.closed.is_some());
    findings.extend(closed.map(|bucket| Finding::BucketClosed(bucket.name())));
    let mut findings: Vec<Finding> = findings.into_iter().collect();
    findings.sort_by_key(|finding| finding.kind().1);
    findings
}

/// Whether an operator took this node out of the layout. It may have been cut off before it heard of the last step.
fn is_removed(admin: &Admin) -> bool {
    let says_so = |(_, why): &(String, Goodbye)| *why == Goodbye::Removed;
    admin.view.is_removed() || (!admin.control.serves() && admin.view.turned_away().iter().any(says_so))
}

/// Whether this node serves, and if not, the one reason that explains the others.
fn of_standing(admin: &Admin, served: usize) -> Option<Finding> {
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
        Goodbye::OtherVersion => Some(Finding::OtherVersion { addr }),
        Goodbye::Removed | Goodbye::Oneself | Goodbye::Malformed | Goodbye::Stopping => None,
    }
}

fn of_disk(disk: DiskState, node: Option<Named>) -> Option<Finding> {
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
    let (mut findings, peers) = (Vec::new(), admin.view.peers());
    let named = |id: NodeId| Named { id, hostname: peers.get(&id).and_then(|peer| peer.hostname.clone()) };
    for (id, peer) in &peers {
        findings.extend(of_disk(peer.disk, Some(named(*id))));
        let ahead_ms = peer.clock_ahead_ms.unwrap_or(0);
        if peer.state.is_up() && ahead_ms.unsigned_abs() > CLOCKS_APART_MS {
            let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
            let seconds = ahead_ms.unsigned_abs() / 1000;
            findings.push(Finding::ClockOff { node: named(*id), seconds, side });
        }
        if let Some(theirs) = peer.version.clone().filter(|other| peer.state.is_up() && *other != version()) {
            findings.push(Finding::OtherProgram { node: named(*id), theirs });
        }
    }
    let with_role = snapshot.layout.version().roles.keys().filter(|node| **node != admin.identity.node);
    for id in with_role {
        let state = peers.get(id).map_or(PeerState::Down, |peer| peer.state);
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

/// A series for each kind: how many there are of it.
pub(super) fn write(findings: &[Finding], out: &mut Exposition) {
    let name = "troupe_findings";
    out.family(name, "What an operator should know, by kind: `troupe status` says what to do.", Kind::Gauge);
    for (kind, severity) in KINDS {
        let count = findings.iter().filter(|finding| finding.kind().0 == kind).count();
        out.sample(name, &[("finding", kind), ("severity", severity.word())], count as f64);
    }
}
