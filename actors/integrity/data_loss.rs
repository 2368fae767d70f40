//! Connects data loss detection ([`troupe_membership::incarnation`]) to this node's shards and
//! control plane.

use crate::former_shards::FormerShards;
use crate::{adoption, lost_revocations};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use troupe_anti_entropy::AntiEntropy;
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::IDEMPOTENCY_KEY_AHEAD_MS_MAX;
use troupe_base::lock;
use troupe_base::process::used_shards;
use troupe_control::layout::{Layout, ShardSet};
use troupe_control::{Command, Control, ControlError, ControlSnapshot, Readiness};
use troupe_membership::Message;
use troupe_membership::incarnation::actor::{CommitPositions, IncarnationParts, OpenedIncarnation};
use troupe_membership::incarnation::{DataState, IncarnationHandle, LocalShards};
use troupe_quorum::router::Router;
use troupe_shard::{LossCount, PollError, Shards, Transition, Votes};
use troupe_store::Write;
use troupe_store::committer::{Owner, PersistError};
use troupe_store::idempotency::{ForgottenIds, IdempotencyRecords};
use troupe_transport::Peers;

/// The minimum interval between two checks of which shards this node has and which peers replicate
/// them. It limits the work during a layout change, which consists of many small updates.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The interval at which a node that has lost data retries fetching its peers' commit histories.
const ADOPTION_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which a node with lost rows checks whether only other recovering replicas delay
/// its recovery. Anti-entropy publishes its progress about this often.
const SHARED_LOSS_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of shards that are notified concurrently.
const NOTIFICATIONS_MAX: usize = 64;

/// Maps each shard that a live layout version assigns to this node to the shard's other replicas.
type HeldShards = BTreeMap<ShardIndex, BTreeSet<NodeId>>;

/// A handle that reports whether this node has lost data, and drives the recovery of its shards.
/// Cheap to clone.
#[derive(Clone)]
pub struct DataLossStatus {
    node: NodeId,
    control: Control,
    shards: Shards,
    router: Arc<Router>,
    incarnation: IncarnationHandle,
    former: Arc<Mutex<FormerShards>>,
    /// Notified just before a loss that is shared with another replica is accepted.
    shared_losses: Arc<Notify>,
    /// The time at which the engine started. Rows that were dropped while salvaging a damaged store
    /// were all written before this time.
    started: Instant,
}

/// Returns a predicate that tells whether `node`'s replica of a shard may count towards quorums.
///
/// The predicate is true while the node's data is known to be intact. It is always true for a shard
/// that has no other replica, because no peer could detect a loss there.
pub fn may_vote(node: NodeId, control: Control, incarnation: IncarnationHandle) -> Votes {
    Arc::new(move |shard| {
        incarnation.may_vote() || control.snapshot().layout.is_sole_replica(node, shard)
    })
}

/// Returns a predicate that tells whether `node`'s replica of a shard may serve client reads.
///
/// The predicate is true whenever that of `may_vote` is. It is also true while the node waits for
/// peers to verify its data, if the consistency mode lets an isolated node serve requests.
/// Transactions and anti-entropy do not use this exception, because they need in-sync replicas in
/// every consistency mode.
pub fn may_read(node: NodeId, control: Control, incarnation: IncarnationHandle) -> Votes {
    let may_vote = may_vote(node, control.clone(), incarnation.clone());
    Arc::new(move |shard| may_vote(shard) || reads_unverified(&control, &incarnation))
}

fn reads_unverified(control: &Control, incarnation: &IncarnationHandle) -> bool {
    control.status().serves_when_cut_off && incarnation.status().data == DataState::Verifying
}

impl DataLossStatus {
    /// Creates the handle for the node that `router` belongs to. Verification of the node's data
    /// does not begin until [`DataLossStatus::start`] is called.
    pub fn new(
        router: Arc<Router>,
        control: Control,
        incarnation: IncarnationHandle,
    ) -> DataLossStatus {
        DataLossStatus {
            node: router.node(),
            control,
            shards: router.shards().clone(),
            router,
            incarnation,
            former: Arc::default(),
            shared_losses: Arc::default(),
            started: monotonic_now(),
        }
    }

    /// Returns the number of shards assigned to this node that have lost data and are waiting to be
    /// repaired from other replicas.
    ///
    /// Shards that the layout no longer assigns to this node are not counted. A rolled-back disk
    /// has an older layout, so such a shard may be marked as recovering too, and if it is empty,
    /// nothing ever repairs or removes it.
    pub fn recovering_shards(&self) -> usize {
        self.recovering().len()
    }

    /// Returns the shards that [`DataLossStatus::recovering_shards`] counts.
    fn recovering(&self) -> ShardSet {
        let snapshot = self.control.snapshot();
        let is_held = |shard: &ShardIndex| snapshot.layout.is_replica(self.node, *shard);
        ShardIndex::all()
            .filter(|shard| self.shards.status(*shard).is_recovering())
            .filter(is_held)
            .collect()
    }

    /// Returns the number of [`DataLossStatus::recovering_shards`] that have lost rows and have no
    /// other replica to restore them from. These shards serve no reads or transactions until
    /// [`DataLossStatus::accept`] is called.
    pub fn unrecoverable_shards(&self) -> usize {
        let snapshot = self.control.snapshot();
        // The replicas of a newer layout version can only fetch the shard from this node.
        let is_alone = |shard: &ShardIndex| *snapshot.layout.read_set(*shard).nodes == [self.node];
        ShardIndex::all()
            .filter(|shard| self.shards.status(*shard).is_clockless())
            .filter(is_alone)
            .count()
    }

    /// Marks the shards that this node may have stored before its data loss as recovering. Returns
    /// once they have recovered and the node has adopted its peers' commit histories.
    ///
    /// The incarnation actor cancels and restarts this call whenever the node's shards or their
    /// replicas change.
    async fn recover_former_shards(&self) {
        let incarnation = self.incarnation.status().incarnation;
        let known = lock(&self.former).of(incarnation);
        let mut held = self.held_shards();
        if let Some(former) = known {
            held.retain(|shard, _| former.contains(*shard));
        }

        let shared = held.iter().filter(|(_, others)| !others.is_empty());
        let shared = shared.map(|(shard, _)| *shard).collect();
        self.transition(shared, Transition::DataLost).await;
        if known.is_none() {
            self.confirm_former_shards(incarnation, &held).await;
        }
        self.recovered().await;

        // If an operator has accepted the loss, the state is no longer `Lost`, and no history is
        // adopted.
        let recovered = held.into_keys().collect();
        let is_lost = || matches!(self.incarnation.status().data, DataState::Lost(_));
        while is_lost() && !adoption::after_recovery(&self.router, &recovered).await {
            tokio::time::sleep(ADOPTION_INTERVAL).await;
        }
    }

    /// Records `marked`, the shards that this node stores, as possibly affected by the data loss.
    /// First waits for the control plane's voters to confirm that this node's layout is current.
    ///
    /// Returns without recording if all shards recover first. Waits forever if the node's shards no
    /// longer match `marked`: the layout change cancels the caller and restarts the recovery.
    async fn confirm_former_shards(&self, incarnation: u64, marked: &HeldShards) {
        loop {
            // Read the readiness before the layout, so that the layout is at least as new as the
            // readiness.
            let readiness = self.control.status().readiness;
            let is_confirmed =
                matches!(readiness, Readiness::AgreedAt(_)) && self.control.is_current();
            if self.held_shards() != *marked {
                // Report the replicas here too, because `forward_changes` misses a layout that is
                // replaced between two of its checks.
                self.incarnation.set_replicas(self.other_replicas()).await;
                return std::future::pending().await;
            }
            if is_confirmed {
                lock(&self.former).record(incarnation, marked.keys().copied().collect());
                return;
            }

            // A node gets no confirmation if it needs no other voter, or if it became isolated
            // after joining. Its recovery then ends once all shards that it knows of have
            // recovered.
            let knows_shards = readiness != Readiness::Joining && !marked.is_empty();
            if knows_shards && self.recovering_shards() == 0 {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until [`DataLossStatus::recovering_shards`] is zero.
    async fn recovered(&self) {
        let mut statuses = self.shards.status_changes();
        let mut layouts = self.control.layout_changes();
        while self.recovering_shards() > 0 {
            tokio::select! {
                biased;
                () = statuses.changed() => {}
                () = layouts.changed() => {}
            }
        }
    }

    /// Returns a message for operators that explains why this node does not count towards some or
    /// all read quorums.
    ///
    /// Returns `None` if the node counts towards all of them, or if it has lost no rows and shares
    /// no shard with another node.
    pub fn warning(&self) -> Option<String> {
        let unrecoverable = self.unrecoverable_shards();
        if unrecoverable > 0 {
            return Some(format!(
                "this node's disk lost rows of {unrecoverable} of its shards, for which there is no other replica; they serve no reads or \
                 transactions until the store is restored or the loss is accepted"
            ));
        }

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

    /// Accepts a possible data loss at an operator's request, so that this node's shards and its
    /// control plane count towards quorums again.
    ///
    /// First revokes all temporary credentials issued up to `now`. For shards that have lost rows,
    /// also records the loss in the commit history and marks their idempotency keys as forgotten.
    ///
    /// # Errors
    /// Returns an error if one of these first steps could not be stored. The loss is then not
    /// accepted.
    pub async fn accept(&self, now: WallMs) -> Result<(), ControlError> {
        // The commit history of a rolled-back store already shows the loss. The history of a
        // salvaged store does not, so the loss must be recorded there.
        let is_intact = self.is_intact();
        let recovering = self.recovering();
        let has_lost_rows = |shard: &ShardIndex| {
            self.shards.status(*shard).is_clockless() || (is_intact && recovering.contains(*shard))
        };
        let damaged: ShardSet = ShardIndex::all().filter(has_lost_rows).collect();
        self.record_loss(&damaged, now).await?;

        self.incarnation.trust().await;
        self.control.accept_lost_promises().await;
        Ok(())
    }

    /// Ends the recovery of shards that have lost rows while another of their replicas is
    /// recovering too, once they have fetched all that the replicas still have. Never returns.
    ///
    /// Each of the two replicas would otherwise wait for the other. A write that only these two
    /// stored, and that both have lost, is gone. No replica can tell whether there was such a
    /// write, so the loss is recorded as in [`DataLossStatus::accept`].
    pub async fn accept_shared_losses(self, entropy: AntiEntropy) {
        let mut statuses = self.shards.status_changes();
        let is_clockless = |shard| self.shards.status(shard).is_clockless();
        let is_current = |(shard, losses): &&(ShardIndex, LossCount)| {
            is_clockless(*shard) && self.shards.status(*shard).losses == *losses
        };
        loop {
            statuses
                .wait_for(|| ShardIndex::all().any(is_clockless))
                .await;
            tokio::time::sleep(SHARED_LOSS_INTERVAL).await;

            let progress = entropy.progress();
            let current = || progress.exhausted.iter().filter(is_current).map(|it| it.0);
            let shards: ShardSet = current().collect();
            if shards.is_empty() {
                continue;
            }
            let now = self.shards.time().now().estimate;
            if let Err(error) = self.record_loss(&shards, now).await {
                log::debug!("the possible loss cannot be recorded yet: {error}");
                continue;
            }

            log::error!(
                "{} shards have lost rows on this node and on another node at the same time, and \
                 were repaired from what all replicas still had. A write is lost if only these \
                 nodes had stored it and both have lost it",
                shards.len()
            );
            self.shared_losses.notify_one();
            let recorded = current().filter(|shard| shards.contains(*shard)).collect();
            self.transition(recorded, Transition::LossAccepted).await;
        }
    }

    /// Waits until [`DataLossStatus::accept_shared_losses`] accepts a possible loss. Only one task
    /// may wait.
    pub async fn next_shared_loss(&self) {
        self.shared_losses.notified().await;
    }

    /// Returns whether peers have confirmed that this node's store is neither new nor rolled back.
    /// Single shards may still have lost rows.
    pub fn is_intact(&self) -> bool {
        self.incarnation.status().data == DataState::Intact
    }

    /// Protects clients from a possible loss of writes. Revokes all temporary credentials issued up
    /// to `now`, because revocations are stored as items. For the `damaged` shards, also records
    /// the loss in the commit history and marks the idempotency keys as forgotten.
    async fn record_loss(&self, damaged: &ShardSet, now: WallMs) -> Result<(), ControlError> {
        if self.control.snapshot().layout.is_assigned() {
            self.control
                .change(Command::RevokeAll {
                    key: None,
                    up_to_ms: now.0,
                })
                .await?;
        }
        if !damaged.is_empty() {
            self.router.history().forget(damaged).await?;
            self.forget_idempotency_keys(damaged).await?;
        }
        Ok(())
    }

    /// Marks as forgotten every idempotency key whose record `shards` may have lost, so that a
    /// retry is rejected instead of running a second time.
    ///
    /// The lost records were stored before the engine started, and the timestamp of a key is at
    /// most [`IDEMPOTENCY_KEY_AHEAD_MS_MAX`] ahead of the clock. New keys are therefore rejected
    /// only until that long after the start. The start time is computed from the current time,
    /// because the clock may have been adjusted since.
    async fn forget_idempotency_keys(&self, shards: &ShardSet) -> Result<(), PersistError> {
        let running = monotonic_now().saturating_duration_since(self.started);
        let now_ms = self.shards.time().now().highest.0;
        let started_ms = now_ms.saturating_sub(running.as_millis() as u64);

        let forget = |shard| Write::IdempotencyRecords {
            shard,
            added: IdempotencyRecords {
                recorded: Vec::new(),
                forgotten: ForgottenIds::up_to(started_ms + IDEMPOTENCY_KEY_AHEAD_MS_MAX),
            },
            purged: Vec::new(),
            grows: false,
        };
        let writes = shards.indexes().map(forget).collect();
        self.shards.committer().store(Owner::Repair, writes).await
    }

    /// Revokes all temporary credentials issued before this call, unless peers confirm that the
    /// store is missing no revocation. Call this when the node first starts on a copied, moved or
    /// restored store.
    pub async fn review_copy(&self) {
        let started = monotonic_now();

        // Wait for peers to verify this node's data. Do not wait if the node has no shards, because
        // nobody verifies it then, or if it is the sole replica of a shard.
        let replicas = self.other_replicas();
        if !replicas.is_empty() && !replicas.iter().any(BTreeSet::is_empty) {
            let mut statuses = self.incarnation.status_changes();
            let data = || self.incarnation.status().data;
            statuses.wait_for(|| data() != DataState::Verifying).await;
        }
        lost_revocations::revoke_unless_confirmed(&self.router, &self.control, started).await;
    }

    /// Starts the incarnation actor, which verifies with peers that this node has lost no data.
    ///
    /// Returns a future that the caller must run. The future forwards layout changes to the actor,
    /// and the result of the verification to the control plane.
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
        // The control plane must know whether its data is intact before it contacts any peer.
        let forwarded = Forwarded::of(self, None);
        self.control.set_data_intact(forwarded.remembers).await;
        self.clone().forward_changes(forwarded)
    }

    /// Runs forever, forwarding changes of this node's replica sets to the incarnation actor, and
    /// telling the control plane whether the node's data is intact.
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

    fn held_shards(&self) -> HeldShards {
        held(self.node, &self.control.snapshot().layout).collect()
    }

    /// Returns, for each shard of this node, the set of its other replicas. Equal sets appear only
    /// once.
    fn other_replicas(&self) -> BTreeSet<BTreeSet<NodeId>> {
        self.held_shards().into_values().collect()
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
}

/// The values last sent to the incarnation actor and the control plane, kept in order to detect
/// changes.
struct Forwarded {
    snapshot: Arc<ControlSnapshot>,
    held: Arc<HeldShards>,
    /// Whether this node is known to still have every control-plane row that it has ever
    /// acknowledged.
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

/// Returns each shard that a live layout version assigns to `node`, together with the shard's other
/// replicas.
fn held(
    node: NodeId,
    layout: &Layout,
) -> impl Iterator<Item = (ShardIndex, BTreeSet<NodeId>)> + '_ {
    let mine = used_shards()
        .into_iter()
        .filter(move |shard| layout.is_replica(node, *shard));
    mine.map(move |shard| {
        (
            shard,
            layout
                .replica_nodes(shard)
                .into_iter()
                .filter(|other| *other != node)
                .collect(),
        )
    })
}

/// Calls `notify` for each of `shards`, up to `NOTIFICATIONS_MAX` at a time, and ignores errors.
/// Sequential calls would be slow, because each of a thousand shards would wait for a busy thread
/// in turn.
fn notify_each<T: Future<Output = Result<(), PollError>> + Send + 'static>(
    shards: Vec<ShardIndex>,
    notify: impl Fn(ShardIndex) -> T + Send + 'static,
) -> BoxFuture<'static, ()> {
    let notifying = stream::iter(shards).for_each_concurrent(NOTIFICATIONS_MAX, move |shard| {
        // An error only means that the shard is stopping, in which case it acknowledges no more
        // writes.
        notify(shard).map(drop)
    });
    notifying.boxed()
}

impl LocalShards for DataLossStatus {
    fn invalidate_acks(&self, peer: NodeId) -> BoxFuture<'static, ()> {
        let all = self.shards.clone();
        let layout = self.control.snapshot().layout.clone();
        let shared = held(self.node, &layout).filter(|(_, others)| others.contains(&peer));
        notify_each(shared.map(|(shard, _)| shard).collect(), move |shard| {
            let all = all.clone();
            async move { all.peer_lost_data(shard, peer).await }
        })
    }

    fn recover(&self) -> BoxFuture<'static, ()> {
        let node = self.clone();
        Box::pin(async move { node.recover_former_shards().await })
    }

    fn accept_loss(&self) -> BoxFuture<'static, ()> {
        self.transition(ShardIndex::all().collect(), Transition::LossAccepted)
    }
}
