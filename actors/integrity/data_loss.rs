//! Connects data loss detection ([`troupe_membership::incarnation`]) to this node's shards and
//! control plane.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::process::used_shards;
use troupe_base::whole_file;
use troupe_control as control;
use troupe_control::layout::Layout;
use troupe_control::{Command, Control, ControlError, ControlSnapshot};
use troupe_membership::Message;
use troupe_membership::incarnation::actor::{CommitPositions, IncarnationParts, OpenedIncarnation};
use troupe_membership::incarnation::{DataState, IncarnationHandle, LocalShards};
use troupe_shard::{PollError, Shards, Transition, Votes};
use troupe_transport::Peers;

/// The shortest time between two checks of this node's shards and peers. A layout change takes many
/// small steps.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often a node that lost data checks whether it has joined the cluster.
const JOINING_INTERVAL: Duration = Duration::from_secs(1);

/// The number of shards that are notified concurrently.
const NOTIFICATIONS_MAX: usize = 64;

/// Whether this node has lost data. Cheap to clone.
#[derive(Clone)]
pub struct DataLossStatus {
    node: NodeId,
    control: Control,
    shards: Shards,
    incarnation: IncarnationHandle,
}

/// A shard votes only while the node's data is intact, unless it has no other replica that could
/// reveal a loss.
pub fn may_vote(node: NodeId, control: Control, incarnation: IncarnationHandle) -> Votes {
    Arc::new(move |shard| {
        incarnation.may_vote() || control.snapshot().layout.is_sole_holder(node, shard)
    })
}

/// A shard also answers reads if no peer has verified the node, but the node serves when it is cut
/// off. Transactions and anti-entropy still wait, because they rely on complete replicas in every
/// consistency mode.
pub fn may_read(node: NodeId, control: Control, incarnation: IncarnationHandle) -> Votes {
    let may_vote = may_vote(node, control.clone(), incarnation.clone());
    Arc::new(move |shard| may_vote(shard) || reads_unverified(&control, &incarnation))
}

fn reads_unverified(control: &Control, incarnation: &IncarnationHandle) -> bool {
    control.status().serves_when_cut_off && incarnation.status().data == DataState::Verifying
}

impl DataLossStatus {
    /// The status of `node`. Nothing is verified before [`DataLossStatus::start`].
    pub fn new(
        node: NodeId,
        control: Control,
        shards: Shards,
        incarnation: IncarnationHandle,
    ) -> DataLossStatus {
        DataLossStatus {
            node,
            control,
            shards,
            incarnation,
        }
    }

    pub fn recovering_shards(&self) -> usize {
        ShardIndex::all()
            .filter(|shard| self.shards.status(*shard).is_recovering())
            .count()
    }

    /// Why this node does not vote in some or all reads. `None` if it votes, or shares no shard
    /// with another node.
    pub fn warning(&self) -> Option<String> {
        let data = self.incarnation.status().data;
        if data != DataState::Intact {
            let shares_shards = self
                .other_replicas()
                .iter()
                .any(|others| !others.is_empty());
            let meanwhile = match reads_unverified(&self.control, &self.incarnation) {
                true => "it answers reads from what its disk has",
                false => "it votes in no read",
            };
            return shares_shards.then(|| format!("this node {data}; until then {meanwhile}"));
        }
        let recovering = self.recovering_shards();
        (recovering > 0).then(|| {
            format!(
                "this node's disk lost rows of {recovering} of its shards; it votes in no read of them until they were compared with \
                 every other replica"
            )
        })
    }

    /// Lets the shards and the control plane vote again, because an operator has accepted the
    /// possible loss.
    ///
    /// # Errors
    /// The revocation of all temporary credentials up to `now`, which comes first, was not stored.
    pub async fn accept(&self, now: WallMs) -> Result<(), ControlError> {
        if self.control.snapshot().layout.is_assigned() {
            self.control
                .change(Command::RevokeAll {
                    key: None,
                    up_to_ms: now.0,
                })
                .await?;
        }
        self.incarnation.trust().await;
        self.control.accept_lost_promises().await;
        Ok(())
    }

    /// After the first start on a copy of the store: revokes the temporary credentials from before
    /// this call, because the copy may lack revocations. Peers that know a later state of this node
    /// make that needless. Peers that know none prove nothing: they may have been restored too.
    pub async fn revoke_after_restore(&self) {
        let started = monotonic_now();
        if !self.control.snapshot().layout.holds_any_alone(self.node) {
            let mut statuses = self.incarnation.status_changes();
            let data = || self.incarnation.status().data;
            statuses.wait_for(|| data() != DataState::Verifying).await;
            if data() != DataState::Intact {
                return;
            }
        }

        log::warn!(
            "the store was copied, moved or restored, and no other node can confirm that it has \
             every revocation: all temporary credentials that were issued until now are revoked"
        );
        loop {
            let now = self.shards.time().now().current();
            if let Some(now) = now
                .ok()
                .filter(|_| self.control.snapshot().layout.is_assigned())
            {
                let waited_ms = monotonic_now().duration_since(started).as_millis();
                let up_to_ms = now.0.saturating_sub(waited_ms.try_into().unwrap_or(0));
                match self
                    .control
                    .change(Command::RevokeAll {
                        key: None,
                        up_to_ms,
                    })
                    .await
                {
                    Ok(_) => return,
                    Err(error) => {
                        log::warn!(
                            "temporary credentials get 503 until a restore is recorded: {error}"
                        );
                    }
                }
            }
            tokio::time::sleep(JOINING_INTERVAL).await;
        }
    }

    /// Starts verification. Returns the task that keeps it up to date.
    pub async fn start(
        &self,
        opened: OpenedIncarnation,
        peers: Peers,
        store: CommitPositions,
    ) -> impl Future<Output = ()> + use<> {
        let wrap = |message| Message::Incarnation(message).encode();
        opened.start(IncarnationParts {
            peers,
            wrap,
            store,
            shards: Arc::new(self.clone()),
        });
        self.incarnation.set_replicas(self.other_replicas()).await;
        // The control plane must know this before it contacts any peer.
        let forwarded = Forwarded::of(self, None);
        self.control.set_data_intact(forwarded.remembers).await;
        self.clone().forward_changes(forwarded)
    }

    /// Forwards layout changes to the incarnation actor, and its verdict to the control plane.
    async fn forward_changes(self, mut forwarded: Forwarded) {
        let mut layouts = self.control.layout_changes();
        let mut statuses = self.incarnation.status_changes();
        loop {
            let now = Forwarded::of(&self, Some(&forwarded));
            if now.held != forwarded.held {
                self.incarnation.set_replicas(self.other_replicas()).await;
            }
            if now.remembers != forwarded.remembers {
                self.control.set_data_intact(now.remembers).await;
            }
            forwarded = now;
            tokio::time::sleep(CHECK_INTERVAL).await;
            tokio::select! {
                biased;
                () = layouts.changed() => {}
                () = statuses.changed() => {}
            }
        }
    }

    /// The distinct sets of other replicas of this node's shards.
    fn other_replicas(&self) -> BTreeSet<BTreeSet<NodeId>> {
        let snapshot = self.control.snapshot();
        held(self.node, &snapshot.layout)
            .map(|(_, others)| others)
            .collect()
    }

    fn transition(
        &self,
        shards: Vec<ShardIndex>,
        transition: Transition,
    ) -> BoxFuture<'static, ()> {
        let all = self.shards.clone();
        notify_each(shards, move |shard| {
            let all = all.clone();
            async move { all.transition(shard, transition).await }
        })
    }

    fn is_joining(&self) -> bool {
        self.control.status().readiness == control::Readiness::Joining
    }
}

/// What was last forwarded to the incarnation actor and the control plane.
struct Forwarded {
    snapshot: Arc<ControlSnapshot>,
    /// Every shard here with its other replicas.
    held: Arc<BTreeMap<ShardIndex, BTreeSet<NodeId>>>,
    /// Whether this node has every control plane row that it ever acknowledged.
    remembers: bool,
}

impl Forwarded {
    fn of(status: &DataLossStatus, before: Option<&Forwarded>) -> Forwarded {
        let snapshot = status.control.snapshot();
        let same = before.filter(|before| Arc::ptr_eq(&before.snapshot, &snapshot));
        let held = match same {
            Some(before) => Arc::clone(&before.held),
            None => Arc::new(held(status.node, &snapshot.layout).collect()),
        };
        // An empty disk has no layout, and a node that shares no shard has no peers to verify it.
        let shares_shards = held.values().any(|others| !others.is_empty());
        let is_intact = status.incarnation.status().data == DataState::Intact || !shares_shards;
        let remembers = is_intact && snapshot.layout.version().number > 0;
        Forwarded {
            snapshot,
            held,
            remembers,
        }
    }
}

/// Every shard that a live version assigns to `node`, with its other replicas.
fn held(
    node: NodeId,
    layout: &Layout,
) -> impl Iterator<Item = (ShardIndex, BTreeSet<NodeId>)> + '_ {
    let mine = used_shards()
        .into_iter()
        .filter(move |shard| layout.is_holder(node, *shard));
    mine.map(move |shard| {
        (
            shard,
            layout
                .holders(shard)
                .into_iter()
                .filter(|other| *other != node)
                .collect(),
        )
    })
}

/// Notifies shards concurrently. In sequence, each of a thousand shards would wait for a busy
/// thread in turn.
fn notify_each<T: Future<Output = Result<(), PollError>> + Send + 'static>(
    shards: Vec<ShardIndex>,
    notify: impl Fn(ShardIndex) -> T + Send + 'static,
) -> BoxFuture<'static, ()> {
    let notifying = stream::iter(shards).for_each_concurrent(NOTIFICATIONS_MAX, move |shard| {
        // An error only means that the shard is stopping; it acknowledges nothing more.
        notify(shard).map(drop)
    });
    notifying.boxed()
}

impl LocalShards for DataLossStatus {
    fn void_acks(&self, peer: NodeId) -> BoxFuture<'static, ()> {
        let all = self.shards.clone();
        let layout = self.control.snapshot().layout.clone();
        let shared = held(self.node, &layout).filter(|(_, others)| others.contains(&peer));
        notify_each(shared.map(|(shard, _)| shard).collect(), move |shard| {
            let all = all.clone();
            async move { all.peer_lost_data(shard, peer).await }
        })
    }

    fn recover(&self) -> BoxFuture<'static, ()> {
        let layout = self.control.snapshot().layout.clone();
        let shared = held(self.node, &layout).filter(|(_, others)| !others.is_empty());
        let reported = self.transition(
            shared.map(|(shard, _)| shard).collect(),
            Transition::DataLost,
        );
        let node = self.clone();
        Box::pin(async move {
            reported.await;
            node.shards.recovered().await;
            // A joining node may not know all its shards yet.
            while node.is_joining() {
                tokio::time::sleep(JOINING_INTERVAL).await;
                node.shards.recovered().await;
            }
        })
    }

    fn accept_loss(&self) -> BoxFuture<'static, ()> {
        self.transition(ShardIndex::all().collect(), Transition::LossAccepted)
    }
}

// The file `last-restore` in `metadata_dir`. With it, a node tells a restore from a crash, which
// the store's content cannot: followers carry on after a crash, and must start over after a
// restore.
//
// ```text
// 1798761600123456789 0     which folder `store` is, and when it replaced another one or a loss was accepted, in milliseconds (0: never)
// ```

const FILE: &str = "last-restore";

/// Whether a store exists. Call it before the store is opened.
pub fn has_store(metadata_dir: &Path) -> bool {
    folder_identity(metadata_dir).is_some()
}

/// When the node first started on this copy of its store; 0 if it created the store itself. `None`
/// if that may be now.
pub fn last_restore_ms(metadata_dir: &Path, had_store: bool) -> Option<u64> {
    if !had_store {
        return Some(record_restore(metadata_dir, 0));
    }
    let folder = folder_identity(metadata_dir)
        .unwrap_or_default()
        .to_string();
    let saved = std::fs::read_to_string(metadata_dir.join(FILE)).ok()?;
    saved
        .trim()
        .split_once(' ')
        .filter(|(saved, _)| *saved == folder)?
        .1
        .parse()
        .ok()
}

/// Makes the next start count as the first on a copy.
pub fn forget_restore(metadata_dir: &Path) -> std::io::Result<()> {
    whole_file::replace(metadata_dir, FILE, b"")
}

/// Saves `time_ms` as the result of later calls of [`last_restore_ms`], and returns it.
pub fn record_restore(metadata_dir: &Path, time_ms: u64) -> u64 {
    let folder = folder_identity(metadata_dir).unwrap_or_default();
    if let Err(error) = whole_file::replace(
        metadata_dir,
        FILE,
        format!("{folder} {time_ms}\n").as_bytes(),
    ) {
        log::warn!(
            "cannot write the file `{FILE}`: {error}. Followers may misjudge the next start"
        );
    }
    time_ms
}

/// What no copy of the folder has: its time of creation, or its inode if the file system keeps
/// none.
fn folder_identity(metadata_dir: &Path) -> Option<u128> {
    let metadata = std::fs::metadata(metadata_dir.join("store")).ok()?;
    let created = metadata
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some(created.map_or(u128::from(metadata.ino()), |time| time.as_nanos()))
}
