//! The handle through which the rest of the node accesses its shards.
//!
//! This file contains the state that the shards share, and the request queues of their actors. Each
//! submodule adds one group of methods to [`Shards`].

mod polls;
mod prefetch;
mod reads;
mod replica_events;
mod start;
mod stored;
mod transactions;
mod writes;

pub use polls::Subscription;
pub use stored::StoredShards;

use crate::actor::RequestSender;
use crate::change_log::ChangeLogs;
use crate::published::PublishedShard;
use crate::request::{ReplyTo, ShardRequest, WriteResult};
use crate::{PollError, QuotaLookup, ShardLimits, UnknownCause, WriteError};
use actix::ArbiterHandle;
use siphasher::sip::SipHasher13;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use troupe_base::change_signal::ChangeSignal;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{SHARD_REQUESTS_MAX, WRITE_TIMEOUT_S};
use troupe_store::Store;
use troupe_store::committer::CommitterHandle;
use troupe_store::readers::Readers;
use troupe_transport::{Peers, wait_for_peers};

/// A handle to all shards of this node. Cheap to clone, and usable from any thread.
#[derive(Clone)]
pub struct Shards {
    inner: Arc<ShardsInner>,
}

struct ShardsInner {
    /// The request queue of each shard, indexed by shard.
    queues: Vec<RequestSender>,
    /// For each shard, the number of requests that have moved from its channel into its fair queue.
    sorted: Vec<Arc<AtomicUsize>>,
    /// The published state of each shard, indexed by shard.
    published: Vec<Arc<PublishedShard>>,
    /// The threads on which the shard actors run.
    arbiters: Vec<ArbiterHandle>,
    status_changed: ChangeSignal,
    store: Arc<dyn Store>,
    committer: CommitterHandle,
    peers: Peers,
    pollers: Arc<AtomicUsize>,
    next_poll: AtomicU64,
    change_logs: Arc<ChangeLogs>,
    may_vote: Votes,
    may_read: Votes,
    quotas: QuotaLookup,
    readers: Readers,
    time: ClusterClock,
    limits: ShardLimits,
    proposal_accepted: Arc<Notify>,
    /// A randomly keyed hash function, which generates random numbers by hashing the counter
    /// `drawn`.
    random: SipHasher13,
    drawn: AtomicU64,
    /// The number of client requests that the shards have served. Boxed, so that it shares no cache
    /// line with the fields that every request reads.
    client_requests: Box<AtomicU64>,
}

/// The dependencies and settings needed to start the shards.
pub struct ShardParts {
    pub node: NodeId,
    /// The transport used to reach the other replicas.
    pub peers: Peers,
    /// The source of the cluster time.
    pub clock: ClusterClock,
    pub limits: ShardLimits,
    pub store: Arc<dyn Store>,
    /// The committer that writes to `store`.
    pub committer: CommitterHandle,
    /// The threads that the shards are spread over.
    pub threads: Vec<ArbiterHandle>,
    /// The node-level condition that [`Shards::may_vote`] checks in addition to the shard's own
    /// status. It is needed because the node can know of data losses that its shards do not know
    /// of.
    pub may_vote: Votes,
    /// The node-level condition that [`Shards::may_read`] checks in addition to the shard's own
    /// status.
    pub may_read: Votes,
    /// Looks up the bucket quota for the writes that this node coordinates. Merges are exempt from
    /// quotas.
    pub quotas: QuotaLookup,
}

/// A callback that returns whether the node allows its replica of a shard to count towards read
/// quorums.
pub type Votes = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

/// Accessors for the resources that all shards share.
impl Shards {
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.inner.store
    }

    /// The committer that commits the writes of all shards.
    pub fn committer(&self) -> &CommitterHandle {
        &self.inner.committer
    }

    /// Returns the source of the cluster time, which determines when values expire.
    pub fn time(&self) -> &ClusterClock {
        &self.inner.time
    }

    /// The limits that every shard enforces.
    pub fn limits(&self) -> ShardLimits {
        self.inner.limits
    }

    /// A random number, derived from the generator that the shards were started with.
    pub fn random(&self) -> u64 {
        let drawn = self.inner.drawn.fetch_add(1, Ordering::Relaxed);
        self.inner.random.hash(&drawn.to_be_bytes())
    }

    /// Spawns `task` on the thread that runs the actor of `shard`. The task is dropped if that
    /// thread has stopped.
    pub fn spawn_beside(&self, shard: ShardIndex, task: impl Future<Output = ()> + Send + 'static) {
        self.inner.arbiters[thread_of(shard, self.inner.arbiters.len())].spawn(task);
    }

    /// Counts one client request that a replica on this node serves, whichever node the client is
    /// connected to.
    pub fn count_client_request(&self) {
        self.inner.client_requests.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of client requests that this node's replicas have served since startup.
    /// Anti-entropy slows down while this number is increasing.
    pub fn client_requests(&self) -> u64 {
        self.inner.client_requests.load(Ordering::Relaxed)
    }

    pub(crate) fn published(&self, shard: ShardIndex) -> &PublishedShard {
        &self.inner.published[shard.index()]
    }
}

/// Access to the request queues of the shard actors.
impl Shards {
    /// Returns the total number of queued requests across all shards, and the length of the longest
    /// single queue.
    pub fn waiting(&self) -> (usize, usize) {
        let shards = self.inner.queues.iter().zip(&self.inner.sorted);
        let waiting = shards.map(|(queue, sorted)| {
            SHARD_REQUESTS_MAX - queue.capacity() + sorted.load(Ordering::Relaxed)
        });
        waiting.fold((0, 0), |(sum, most), waiting| {
            (sum + waiting, most.max(waiting))
        })
    }

    /// Sends a request that changes rows to `shard`, and waits for its result. Fails immediately if
    /// the shard's queue is full, and with an unknown outcome after the write timeout.
    async fn commit(
        &self,
        shard: ShardIndex,
        request: impl FnOnce(ReplyTo) -> ShardRequest,
    ) -> WriteResult {
        let (answer, answered) = oneshot::channel();
        self.send_or_refuse(shard, answer.into(), request);

        let time_limit = Duration::from_secs(WRITE_TIMEOUT_S);
        match wait_for_peers(&*self.inner.peers, time_limit, answered).await {
            Some(Ok(result)) => result,
            Some(Err(_)) => Err(WriteError::Unknown(UnknownCause::Stopping)),
            None => Err(WriteError::Unknown(UnknownCause::Timeout)),
        }
    }

    fn send_or_refuse(
        &self,
        shard: ShardIndex,
        answer: ReplyTo,
        request: impl FnOnce(ReplyTo) -> ShardRequest,
    ) {
        match self.reserve(shard) {
            Ok(slot) => slot.send(Box::new(request(answer))),
            Err(error) => answer.send(Err(error)),
        }
    }

    /// Reserves a slot in the shard's request queue without waiting. Returns
    /// `WriteError::Overloaded` if the queue is full, and `WriteError::Stopping` if the shard has
    /// stopped.
    fn reserve(
        &self,
        shard: ShardIndex,
    ) -> Result<mpsc::Permit<'_, Box<ShardRequest>>, WriteError> {
        self.queue(shard)
            .try_reserve()
            .map_err(|refused| match refused {
                TrySendError::Full(()) => WriteError::Overloaded,
                TrySendError::Closed(()) => WriteError::Stopping,
            })
    }

    /// Sends a request that changes no item to `shard`, and waits for the response. If the shard's
    /// queue is full, waits for a free slot instead of failing.
    async fn ask<T>(
        &self,
        shard: ShardIndex,
        request: impl FnOnce(oneshot::Sender<T>) -> ShardRequest,
    ) -> Result<T, PollError> {
        let (answer, answered) = oneshot::channel();
        self.queue(shard)
            .send(Box::new(request(answer)))
            .await
            .map_err(|_| PollError::Stopping)?;
        answered.await.map_err(|_| PollError::Stopping)
    }

    pub(crate) fn queue(&self, shard: ShardIndex) -> &RequestSender {
        &self.inner.queues[shard.index()]
    }
}

/// Returns the index of the thread that runs `shard`, given the number of `threads`.
fn thread_of(shard: ShardIndex, threads: usize) -> usize {
    shard.index() % threads
}
