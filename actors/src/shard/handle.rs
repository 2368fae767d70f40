//! What the gateway holds of the shards.

mod batch;
mod looked;
mod queues;
mod replica;

pub use batch::BatchPart;

use super::actor::{ShardActor, ShardParts};
use super::courier::Courier;
use super::looks::Looks;
use super::mail::{ChangesSince, Mail, Refused, Request, Subscribe};
use super::shown::Shown;
use super::{
    BucketRoom, Changes, Event, ItemWrite, Moment, PollError, PollId, Rooms, ShardCore, ShardLimits, States,
    UnknownCause, View, Watched, WriteError, WritePlan,
};
use crate::causality::{Context, SeenMarker};
use crate::clock::wall_now;
use crate::ids::{ActorId, NodeId, PartitionHash, ShardIndex};
use crate::limits::{WATERMARK_STEP_MS, WRITE_TIMEOUT_S};
use crate::request_timing::TimedWrite;
use crate::store::lane::LaneHandle;
use crate::store::range::KeyRange;
use crate::store::set::lane_of;
use crate::store::totals::Growth;
use crate::store::{ShardMeta, Snapshot, Store, StoreError, StoreSnapshot};
use crate::transport::Peers;
use actix::prelude::{Actor, ArbiterHandle};
use rand::Rng;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

/// The shards of this node: cheap to clone, usable from any thread.
#[derive(Clone)]
pub struct Shards {
    inner: Arc<Inner>,
}

struct Inner {
    /// By shard index.
    shards: Vec<Arc<Mail>>,
    /// By shard index.
    shown: Vec<Arc<Shown>>,
    stores: Vec<Arc<dyn Store>>,
    pollers: Arc<AtomicUsize>,
    next_poll: AtomicU64,
    votes: OnceLock<Votes>,
    rooms: OnceLock<Rooms>,
    looks: Arc<Looks>,
}

/// Whether the node's answers about a shard count.
pub type Votes = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

impl Shards {
    /// Starts every shard of the ring, spread over `arbiters`. Lane `i` commits to store `i`; the shards' actor ids
    /// come from `rng`. `node` is this one, and `peers` lead to the other replicas.
    ///
    /// # Errors
    /// [`StoreError`] if what a shard left behind cannot be read.
    pub fn start(
        node: NodeId,
        peers: &Peers,
        limits: ShardLimits,
        rng: &mut dyn Rng,
        lanes: &[(Arc<dyn Store>, LaneHandle)],
        arbiters: &[ArbiterHandle],
    ) -> Result<Shards, StoreError> {
        let (pollers, looks) = (Arc::new(AtomicUsize::new(0)), Arc::new(Looks::default()));
        let parts: Vec<ShardParts> = lanes
            .iter()
            .map(|(store, lane)| ShardParts {
                store: Arc::clone(store),
                lane: lane.clone(),
                poller_gauge: Arc::clone(&pollers),
                looks: Arc::clone(&looks),
            })
            .collect();
        let (mut shards, mut shown) = (Vec::new(), Vec::new());
        let mut of_arbiters: Vec<Vec<_>> = arbiters.iter().map(|_| Vec::new()).collect();
        for shard in ShardIndex::all() {
            let parts = parts[lane_of(shard, lanes.len())].clone();
            let (meta, is_damaged) = match parts.store.snapshot()?.shard_meta(shard) {
                Err(error @ StoreError::Corrupt { .. }) => {
                    log::error!("{error}: the shard is compared with its other replicas");
                    // Above every position that it can have given, as those run ahead of the clock.
                    let watermark = wall_now().0 + WATERMARK_STEP_MS;
                    (Some(ShardMeta::new(parts.store.epoch(), Vec::new(), watermark)), true)
                }
                meta => (meta?, false),
            };
            let mut seed = [0; 32];
            rng.fill_bytes(&mut seed);
            let (epoch, fence) = (parts.store.epoch(), parts.lane.fresh_fence());
            let mut core = ShardCore::open(shard, node, meta, epoch, limits, fence, seed);
            if is_damaged {
                core.step(Event::Distrusted);
            }
            let shows = Arc::new(Shown::of(&core));
            // Where something is known to be lost, items may be left that no partition tells of.
            if !is_damaged && !parts.store.digests().holds_any(shard) {
                shows.looked_through();
            }
            shown.push(Arc::clone(&shows));
            let mail = Arc::new(Mail::default());
            shards.push(Arc::clone(&mail));
            of_arbiters[shard.index() % arbiters.len()].push((shard, core, parts, shows, mail));
        }
        for (arbiter, of_arbiter) in arbiters.iter().zip(of_arbiters) {
            let peers = Arc::clone(peers);
            arbiter.spawn_fn(move || {
                let courier = Rc::new(Courier::new(peers));
                for (shard, core, parts, shows, mail) in of_arbiter {
                    // Nobody speaks to the actor but through its mail: its address is let go of.
                    drop(ShardActor::new(shard, core, parts, Rc::clone(&courier), shows, mail).start());
                }
            });
        }
        let stores = lanes.iter().map(|(store, _)| Arc::clone(store)).collect();
        let next_poll = AtomicU64::new(0);
        Ok(Shards {
            inner: Arc::new(Inner {
                shards,
                shown,
                stores,
                pollers,
                next_poll,
                votes: OnceLock::new(),
                rooms: OnceLock::new(),
                looks,
            }),
        })
    }

    /// Writes items of one shard in one transaction. Durable, as the plan's quorum says, when it returns. A write that
    /// is given up on, because it takes too long or its future is dropped, may still be stored.
    ///
    /// # Errors
    /// [`WriteError`] says what may have happened.
    pub async fn write(
        &self,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
    ) -> Result<(), WriteError> {
        self.wait_for_a_look(shard).await?;
        let (answer, answered) = oneshot::channel();
        let plan = WritePlan { room: self.room_of(&writes), ..plan };
        let followed = TimedWrite::begin();
        let answer = answer.into();
        self.ask(shard, Request::Write { writes, plan, followed: followed.clone(), answer })?;
        let outcome = outcome(answered).await;
        if let Some(followed) = followed {
            followed.answered();
        }
        outcome
    }

    /// Merges what another replica sent of one shard, in one transaction. Durable when it returns.
    ///
    /// # Errors
    /// [`WriteError`] says what may have happened. No cap on values or bytes of an item refuses a merge.
    pub async fn merge(&self, shard: ShardIndex, states: States) -> Result<(), WriteError> {
        let (answer, answered) = oneshot::channel();
        self.ask(shard, Request::Merge { states, answer: answer.into() })?;
        outcome(answered).await
    }

    /// Replaces damaged rows of one shard, in one transaction. Durable when it returns.
    ///
    /// # Errors
    /// As [`Shards::merge`]. For what the states must be see [`ShardCore::stage_healing`].
    pub async fn heal(&self, shard: ShardIndex, states: States) -> Result<(), WriteError> {
        let (answer, answered) = oneshot::channel();
        self.ask(shard, Request::Heal { states, answer: answer.into() })?;
        outcome(answered).await
    }

    /// The clock of a shard: whatever it covers and no state shows is dead here. Take [`Shards::view`] for states.
    pub fn clock(&self, shard: ShardIndex) -> Context {
        self.inner.shown[shard.index()].clock()
    }

    /// A snapshot of a shard, with the clock that its states are filled with when they leave for another node.
    ///
    /// # Errors
    /// [`StoreError`] if none can be taken, or the shard has to be looked through before ([`Shards::look_through`]).
    pub fn view(&self, shard: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        self.hold_back(shard)?;
        let store = self.store(shard);
        self.inner.shown[shard.index()].view(|| store.snapshot())
    }

    /// What a round of anti-entropy that begins now is told to have begun after.
    pub fn moment(&self, shard: ShardIndex) -> Moment {
        self.inner.shown[shard.index()].moment()
    }

    /// Of these actors a snapshot that was taken in between, or since, may lack values that some replica is going to store.
    pub fn under_way(&self, shard: ShardIndex) -> BTreeSet<ActorId> {
        self.inner.shown[shard.index()].under_way()
    }

    /// Whether this node's answers about a shard count towards a read's quorum: its replica lacks nothing that it ever
    /// acknowledged.
    pub fn may_vote(&self, shard: ShardIndex) -> bool {
        let is_held_back = self.inner.votes.get().is_some_and(|votes| !votes(shard));
        !is_held_back && self.inner.shown[shard.index()].may_vote()
    }

    /// Whether the shard's rows do not say what they had overwritten: its clock was lost with other rows.
    pub fn is_clockless(&self, shard: ShardIndex) -> bool {
        self.inner.shown[shard.index()].is_clockless()
    }

    /// Has `votes` be asked, too, before a shard may vote: the node knows more of its memory than the shards do. The first call
    /// holds.
    pub fn hold_votes(&self, votes: Votes) {
        let _ = self.inner.votes.set(votes);
    }

    /// Holds the writes that this node coordinates to the quotas of buckets. Merges are never held to them. The first call holds.
    pub fn hold_to_quotas(&self, rooms: Rooms) {
        let _ = self.inner.rooms.set(rooms);
    }

    /// What the bucket of a request's writes may still take, if it has a quota. They are all of one bucket.
    pub(crate) fn room_of(&self, writes: &[ItemWrite]) -> Option<BucketRoom> {
        let (rooms, write) = self.inner.rooms.get().zip(writes.first())?;
        rooms(write.partition.bucket)
    }

    /// Whether a shard waits for comparisons after its node lost its memory.
    pub fn is_amnesiac(&self, shard: ShardIndex) -> bool {
        self.inner.shown[shard.index()].is_amnesiac()
    }

    /// Whether writes of one shard would be refused as things stand: a batch that spans shards asks them all first.
    /// Returns what they need of the bucket's quota.
    ///
    /// # Errors
    /// What [`Shards::write`] would fail with.
    pub async fn check(
        &self,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
    ) -> Result<Growth, WriteError> {
        self.wait_for_a_look(shard).await?;
        let (answer, answered) = oneshot::channel();
        let plan = WritePlan { room: self.room_of(&writes), ..plan };
        self.ask(shard, Request::Check { writes, plan, answer })?;
        answered.await.unwrap_or(Err(WriteError::Stopping))
    }

    /// Writes do not wait for a place: whoever sends more than a shard takes is told so at once.
    fn ask(&self, shard: ShardIndex, request: Request) -> Result<(), WriteError> {
        self.queue(shard).try_send(request).map_err(|refused| refused.into_parts().0)
    }

    /// The store that holds a shard: reads take snapshots of it and never wait for the shard.
    pub fn store(&self, shard: ShardIndex) -> &Arc<dyn Store> {
        &self.inner.stores[lane_of(shard, self.inner.stores.len())]
    }

    /// Every store of the node.
    pub fn stores(&self) -> &[Arc<dyn Store>] {
        &self.inner.stores
    }

    /// What changed in a range since `marker`, and how far a snapshot taken after this reaches.
    ///
    /// # Errors
    /// [`PollError::MarkerExpired`], [`PollError::Stopping`].
    pub async fn changes(
        &self,
        partition: PartitionHash,
        range: KeyRange,
        marker: SeenMarker,
    ) -> Result<Changes, PollError> {
        let (answer, answered) = oneshot::channel();
        let question = Request::Changes(Box::new(ChangesSince { partition, range, marker, answer }));
        self.queue(partition.shard()).send(question).await.map_err(|_| PollError::Stopping)?;
        answered.await.unwrap_or(Err(PollError::Stopping))
    }

    /// How many pollers wait on this node.
    pub fn poller_count(&self) -> usize {
        self.inner.pollers.load(Ordering::Relaxed)
    }

    /// After this returns, every commit to the watched item or range signals the subscription.
    ///
    /// # Errors
    /// [`PollError`].
    pub async fn subscribe(&self, watched: Watched) -> Result<Subscription, PollError> {
        let shard = watched.shard();
        let poll = PollId(self.inner.next_poll.fetch_add(1, Ordering::Relaxed));
        let signal = Arc::new(Notify::new());
        // Made before the question is sent: if the poller hangs up while it is under way, the shard is told.
        let subscription =
            Subscription { poll, shard: Arc::clone(self.queue(shard)), signal: Arc::clone(&signal) };
        let (answer, answered) = oneshot::channel();
        let subscribe = Request::Subscribe(Box::new(Subscribe { poll, watched, signal, answer }));
        self.queue(shard).send(subscribe).await.map_err(|_| PollError::Stopping)?;
        answered.await.unwrap_or(Err(PollError::Stopping))?;
        Ok(subscription)
    }

    /// Where a shard's requests wait.
    pub(super) fn queue(&self, shard: ShardIndex) -> &Arc<Mail> {
        &self.inner.shards[shard.index()]
    }
}

async fn outcome(answered: oneshot::Receiver<Result<(), WriteError>>) -> Result<(), WriteError> {
    match timeout(Duration::from_secs(WRITE_TIMEOUT_S), answered).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Err(WriteError::Unknown(UnknownCause::Stopping)),
        Err(_) => Err(WriteError::Unknown(UnknownCause::Timeout)),
    }
}

/// A poller's place in a shard; dropping it frees the place.
pub struct Subscription {
    poll: PollId,
    shard: Arc<Mail>,
    signal: Arc<Notify>,
}

impl Subscription {
    /// Returns at once if there was a commit since the last return (or since subscribing), else with the next one.
    pub async fn changed(&self) {
        self.signal.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Err(Refused::Full(message)) = self.shard.try_send(Request::Unsubscribe(self.poll)) {
            let shard = Arc::clone(&self.shard);
            // A poller of another node is let go of on a thread without actors. Without a runtime the node has ended.
            if let Ok(runtime) = Handle::try_current() {
                // A shard that has closed has forgotten its pollers.
                runtime.spawn(async move { shard.send(*message).await.ok() });
            }
        }
    }
}
