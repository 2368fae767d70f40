//! Connects data loss detection ([`troupe_membership::incarnation`]) to this node's shards and
//! control plane.

use crate::former_shards::FormerShards;
use crate::{adoption, lost_revocations};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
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
use troupe_shard::{PollError, Shards, Transition, Votes};
use troupe_store::Write;
use troupe_store::committer::{Owner, PersistError};
use troupe_store::idempotency::{ForgottenIds, IdempotencyRecords};
use troupe_transport::Peers;

/// The shortest time between two checks of this node's shards and peers. A layout change takes many
/// small steps.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often a node that lost data asks again for its peers' histories.
const ADOPTION_INTERVAL: Duration = Duration::from_secs(1);

/// The number of shards that are notified concurrently.
const NOTIFICATIONS_MAX: usize = 64;

/// Every shard that a live version assigns to this node, with its other replicas.
type HeldShards = BTreeMap<ShardIndex, BTreeSet<NodeId>>;

/// Whether this node has lost data. Cheap to clone.
#[derive(Clone)]
pub struct DataLossStatus {
    node: NodeId,
    control: Control,
    shards: Shards,
    router: Arc<Router>,
    incarnation: IncarnationHandle,
    former: Arc<Mutex<FormerShards>>,
    /// When the engine started. A salvage loses rows only before that.
    started: Instant,
}

/// A shard votes only while the node's data is intact, unless it has no other replica that could
/// reveal a loss.
pub fn may_vote(node: NodeId, control: Control, incarnation: IncarnationHandle) -> Votes {
    Arc::new(move |shard| {
        incarnation.may_vote() || control.snapshot().layout.is_sole_replica(node, shard)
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
    /// The status of the router's node. Nothing is verified before [`DataLossStatus::start`].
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
            started: monotonic_now(),
        }
    }

    /// How many of the shards that this node holds have lost data, and wait to be compared.
    ///
    /// An older disk has an older layout, so a shard that has since moved away may be marked as
    /// recovering too. If it is empty, nothing ever compares or removes it, so it must not count.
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

    /// How many of the [`DataLossStatus::recovering_shards`] have lost rows and have no other replica
    /// that could supply them. They serve no reads or transactions until [`DataLossStatus::accept`].
    pub fn unrecoverable_shards(&self) -> usize {
        let snapshot = self.control.snapshot();
        // The replicas of a newer layout version can only fetch the shard from this node.
        let is_alone = |shard: &ShardIndex| *snapshot.layout.read_set(*shard).nodes == [self.node];
        ShardIndex::all()
            .filter(|shard| self.shards.status(*shard).is_clockless())
            .filter(is_alone)
            .count()
    }

    /// Marks the shards that this node may have held before its loss as recovering, and returns
    /// when they have recovered. The incarnation actor cancels this call and makes a new one
    /// whenever the node's shards or their replicas change.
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

        // An accepted loss has ended the state `Lost`, and takes over nothing.
        let recovered = held.into_keys().collect();
        let is_lost = || matches!(self.incarnation.status().data, DataState::Lost(_));
        while is_lost() && !adoption::after_recovery(&self.router, &recovered).await {
            tokio::time::sleep(ADOPTION_INTERVAL).await;
        }
    }

    /// Waits until the voters confirm the layout that `marked` was taken from, and then records
    /// those shards as the former shards. Never returns if the layout turns out to be outdated,
    /// because the recovery must then start over.
    async fn confirm_former_shards(&self, incarnation: u64, marked: &HeldShards) {
        loop {
            // The readiness is read first, so that the layout is at least as new.
            let readiness = self.control.status().readiness;
            let is_confirmed =
                matches!(readiness, Readiness::AgreedAt(_)) && self.control.is_current();
            if self.held_shards() != *marked {
                // `forward_changes` misses a layout that is replaced within its interval.
                self.incarnation.set_replicas(self.other_replicas()).await;
                return std::future::pending().await;
            }
            if is_confirmed {
                lock(&self.former).record(incarnation, marked.keys().copied().collect());
                return;
            }

            // A node that needs no other voter, or was cut off after it had joined, gets no
            // confirmation. Its recovery ends when all shards that it knows of have recovered.
            let knows_shards = readiness != Readiness::Joining && !marked.is_empty();
            if knows_shards && self.recovering_shards() == 0 {
                return;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until there are no [`DataLossStatus::recovering_shards`].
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

    /// Why this node does not vote in some or all reads. `None` if it votes, or has lost no rows
    /// and shares no shard with another node.
    pub fn warning(&self) -> Option<String> {
        let unrecoverable = self.unrecoverable_shards();
        if unrecoverable > 0 {
            return Some(format!(
                "this node's disk lost rows of {unrecoverable} shards that have no other replica; they serve no reads or \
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

    /// Lets the shards and the control plane vote again, because an operator has accepted the
    /// possible loss.
    ///
    /// # Errors
    /// What comes first was not stored: the revocation of all temporary credentials up to `now`,
    /// or the record of the loss in the history and in the forgotten request ids.
    pub async fn accept(&self, now: WallMs) -> Result<(), ControlError> {
        if self.control.snapshot().layout.is_assigned() {
            self.control
                .change(Command::RevokeAll {
                    key: None,
                    up_to_ms: now.0,
                })
                .await?;
        }

        // The commit history of a rolled-back store shows the loss. That of a salvaged store does not.
        let is_intact = self.incarnation.status().data == DataState::Intact;
        let recovering = self.recovering();
        let has_lost_rows = |shard: &ShardIndex| {
            self.shards.status(*shard).is_clockless() || (is_intact && recovering.contains(*shard))
        };
        let damaged: ShardSet = ShardIndex::all().filter(has_lost_rows).collect();
        if !damaged.is_empty() {
            self.router.history().forget(&damaged).await?;
            self.forget_idempotency_keys(&damaged).await?;
        }

        self.incarnation.trust().await;
        self.control.accept_lost_promises().await;
        Ok(())
    }

    /// Records as forgotten every request id whose idempotency record `shards` may have lost, so that
    /// a retry is rejected instead of running a second time.
    ///
    /// The lost records were stored before the engine started, and an id is at most
    /// [`IDEMPOTENCY_KEY_AHEAD_MS_MAX`] ahead of the clock. New ids are therefore rejected only until that
    /// long after the start. The time of the start is derived from the present time, because the
    /// clock may have been set since.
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

    /// After the first start on a copy of the store: revokes the temporary credentials from before
    /// this call, unless peers confirm that no revocation is missing.
    pub async fn review_copy(&self) {
        let started = monotonic_now();

        // Nobody verifies a node without shards, and a sole replica does not wait for it.
        let replicas = self.other_replicas();
        if !replicas.is_empty() && !replicas.iter().any(BTreeSet::is_empty) {
            let mut statuses = self.incarnation.status_changes();
            let data = || self.incarnation.status().data;
            statuses.wait_for(|| data() != DataState::Verifying).await;
        }
        lost_revocations::revoke_unless_confirmed(&self.router, &self.control, started).await;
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

    fn held_shards(&self) -> HeldShards {
        held(self.node, &self.control.snapshot().layout).collect()
    }

    /// The distinct sets of other replicas of this node's shards.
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

/// What was last forwarded to the incarnation actor and the control plane.
struct Forwarded {
    snapshot: Arc<ControlSnapshot>,
    held: Arc<HeldShards>,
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
