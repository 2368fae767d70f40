//! The handle through which the rest of the node reaches its shards.
//!
//! This file has what the shards share, and the queues to their actors. Each module adds one kind
//! of call to [`Shards`].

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

/// The shards of this node. Cheap to clone, and usable from any thread.
#[derive(Clone)]
pub struct Shards {
    inner: Arc<ShardsInner>,
}

struct ShardsInner {
    /// By shard index.
    queues: Vec<RequestSender>,
    /// How many requests each shard has taken out of its queue to sort them.
    sorted: Vec<Arc<AtomicUsize>>,
    /// By shard index.
    published: Vec<Arc<PublishedShard>>,
    /// The threads of the shards.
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
    /// Hashes `drawn` into random numbers.
    random: SipHasher13,
    drawn: AtomicU64,
    /// Boxed, so that it shares no cache line with the fields that every request reads.
    client_requests: Box<AtomicU64>,
}

/// What the shards depend on.
pub struct ShardParts {
    pub node: NodeId,
    /// Reaches the other replicas.
    pub peers: Peers,
    /// The cluster's time.
    pub clock: ClusterClock,
    pub limits: ShardLimits,
    pub store: Arc<dyn Store>,
    /// The committer that commits to it.
    pub committer: CommitterHandle,
    /// The threads that the shards are spread over.
    pub threads: Vec<ArbiterHandle>,
    /// Consulted by [`Shards::may_vote`], because the node knows of data losses that its shards do
    /// not.
    pub may_vote: Votes,
    /// The same for [`Shards::may_read`].
    pub may_read: Votes,
    /// The quotas of the writes that this node coordinates. Merges are exempt.
    pub quotas: QuotaLookup,
}

/// Whether the node allows its replica of a shard to count towards read quorums.
pub type Votes = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

/// What the shards share.
impl Shards {
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.inner.store
    }

    /// The committer that commits the writes of all shards.
    pub fn committer(&self) -> &CommitterHandle {
        &self.inner.committer
    }

    /// The cluster's time, by which values expire.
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

    /// Runs `task` on the thread of a shard. It is dropped if that thread has stopped.
    pub fn spawn_beside(&self, shard: ShardIndex, task: impl Future<Output = ()> + Send + 'static) {
        self.inner.arbiters[thread_of(shard, self.inner.arbiters.len())].spawn(task);
    }

    /// Records that a replica of this node works for a client, of this node or of another one.
    pub fn count_client_request(&self) {
        self.inner.client_requests.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of such requests since the start. Anti-entropy yields while it grows.
    pub fn client_requests(&self) -> u64 {
        self.inner.client_requests.load(Ordering::Relaxed)
    }

    pub(crate) fn published(&self, shard: ShardIndex) -> &PublishedShard {
        &self.inner.published[shard.index()]
    }
}

/// The queues to the actors.
impl Shards {
    /// The number of queued requests: of all shards together, and of the shard with the most.
    pub fn waiting(&self) -> (usize, usize) {
        let shards = self.inner.queues.iter().zip(&self.inner.sorted);
        let waiting = shards.map(|(queue, sorted)| {
            SHARD_REQUESTS_MAX - queue.capacity() + sorted.load(Ordering::Relaxed)
        });
        waiting.fold((0, 0), |(sum, most), waiting| {
            (sum + waiting, most.max(waiting))
        })
    }

    /// Sends a request that changes rows, and waits for its outcome.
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

    /// A request that changes rows does not wait for queue capacity: if the queue is full, it is
    /// refused at once.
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

    /// Waits for queue capacity, and then for the answer to a request that changes no rows.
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

/// Which of `threads` runs the shard.
fn thread_of(shard: ShardIndex, threads: usize) -> usize {
    shard.index() % threads
}
