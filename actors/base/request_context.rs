//! The context of the client request that a task is serving: the request's id, its tenant, and its
//! wait times.
//!
//! [`RequestContext::scope`] stores the context in a task-local variable. Logging reads the id from
//! there, fair queues read the tenant, and code that makes the request wait records the wait time.
//! The transport sends a [`RequestOrigin`] with each request to a peer, and the peer creates its
//! own context from it. A spawned task does not inherit the context, which must be passed
//! explicitly.

use crate::clock::monotonic_now;
use crate::ids::NodeId;
use crate::limits::CORRELATION_IDS_MAX;
use crate::lock;
use crate::tenant::Tenant;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// The log target for the lines that trace a request through the cluster.
pub const REQUEST_LOG_TARGET: &str = "troupe::request";

tokio::task_local! {
    static CURRENT_REQUEST: RequestContext;
}

/// Sets the tenant that the current request is charged to. Does nothing if the tenant is already
/// set, or outside a request.
pub fn set_current_tenant(tenant: Tenant) {
    let _ = CURRENT_REQUEST.try_with(|context| context.0.tenant.set(tenant));
}

/// Runs `work` in a new request context that is charged to `tenant`. The new context keeps the
/// current request ids, but its wait times are not added to the current request.
pub fn for_tenant<F: Future>(
    tenant: Option<Tenant>,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    RequestContext::from(RequestOrigin {
        tenant,
        ..RequestOrigin::current()
    })
    .scope(work)
}

/// Returns the tenant that the current request is charged to. Returns `None` outside a client
/// request, or if no tenant has been set.
pub fn current_tenant() -> Option<Tenant> {
    CURRENT_REQUEST
        .try_with(|context| context.0.tenant.get().copied())
        .ok()
        .flatten()
}

/// Returns the id of the current request, or the first id if the task is serving a batch of
/// requests.
pub fn current_correlation_id() -> Option<CorrelationId> {
    CURRENT_REQUEST
        .try_with(|context| context.ids().iter().next())
        .ok()
        .flatten()
}

/// Stores the client's W3C `traceparent` header in the current request context. Only the first call
/// has an effect.
pub fn set_current_traceparent(traceparent: &str) {
    let _ = CURRENT_REQUEST.try_with(|context| context.0.traceparent.set(traceparent.into()));
}

/// The part of a request context that is sent along with a request to a peer. The default value
/// represents the node's own work, which no client requested.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RequestOrigin {
    /// The tenant that the work is charged to.
    pub tenant: Option<Tenant>,
    /// The ids of the client requests that caused the work.
    pub ids: CorrelationIds,
}

/// The ids, tenant and wait times of one client request, or of a batch of requests, on one node.
/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct RequestContext(Arc<SharedContext>);

#[derive(Debug, Default)]
struct SharedContext {
    ids: CorrelationIds,
    tenant: OnceLock<Tenant>,
    traceparent: OnceLock<Box<str>>,
    queue_us: AtomicU64,
    disk_us: AtomicU64,
    journal_us: AtomicU64,
    peers: Mutex<PeerWaits>,
}

#[derive(Debug, Default)]
struct PeerWaits {
    /// The number of unanswered peer requests.
    open: usize,
    since: Option<Instant>,
    waited: Duration,
    /// The duration of the longest wait for a single peer, and that peer.
    slowest: Option<(Duration, NodeId)>,
}

/// Measures the queueing, commit and replication times of one write, and records them in the
/// request's context.
#[derive(Clone, Debug)]
pub struct TimedWrite {
    context: RequestContext,
    sent: Instant,
}

/// A guard that measures the wait for one peer request. Dropping the guard records the wait in the
/// request's context.
#[derive(Debug)]
pub struct TimedPeerRequest {
    context: RequestContext,
    peer: NodeId,
    sent: Instant,
}

impl RequestOrigin {
    /// Returns the tenant and ids of the current request, or the default outside a request.
    pub fn current() -> RequestOrigin {
        let ids = CURRENT_REQUEST
            .try_with(|context| context.ids().clone())
            .unwrap_or_default();
        RequestOrigin {
            tenant: current_tenant(),
            ids,
        }
    }
}

impl From<RequestOrigin> for RequestContext {
    fn from(RequestOrigin { tenant, ids }: RequestOrigin) -> RequestContext {
        let tenant = tenant.map_or_else(OnceLock::new, OnceLock::from);
        RequestContext(Arc::new(SharedContext {
            ids,
            tenant,
            ..SharedContext::default()
        }))
    }
}

impl RequestContext {
    /// Creates a context for the requests `ids`, with no tenant yet.
    pub fn new(ids: impl Into<CorrelationIds>) -> RequestContext {
        RequestOrigin {
            tenant: None,
            ids: ids.into(),
        }
        .into()
    }

    /// Returns the request context of the current task, if there is one.
    pub fn current() -> Option<RequestContext> {
        CURRENT_REQUEST.try_with(RequestContext::clone).ok()
    }

    /// Returns the request ids that are attached to log lines in this context.
    pub fn ids(&self) -> &CorrelationIds {
        &self.0.ids
    }

    /// Returns the client's W3C `traceparent` header. It is available only on the node that
    /// received the client's request.
    pub fn traceparent(&self) -> Option<&str> {
        self.0.traceparent.get().map(|text| &**text)
    }

    /// Calls `work` with this context as the current request context.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT_REQUEST.sync_scope(self.clone(), work)
    }

    /// Runs the future `request` with this context as the current request context.
    pub fn scope<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT_REQUEST.scope(self.clone(), request)
    }

    /// Returns the longest time that any of the request's writes waited in the queues of its shard
    /// and the committer before its commit began.
    pub fn queue(&self) -> Duration {
        Duration::from_micros(self.0.queue_us.load(Ordering::Relaxed))
    }

    /// Returns the longest time that any of the request's writes took to commit on this node.
    pub fn journal(&self) -> Duration {
        Duration::from_micros(self.0.journal_us.load(Ordering::Relaxed))
    }

    /// Returns the total time that the request waited for this node to read uncached rows from
    /// disk.
    pub fn disk(&self) -> Duration {
        Duration::from_micros(self.0.disk_us.load(Ordering::Relaxed))
    }

    /// Adds `time` to the current request's disk wait time ([`RequestContext::disk`]). Does nothing
    /// outside a request.
    pub fn waited_for_disk(time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let _ =
            CURRENT_REQUEST.try_with(|context| context.0.disk_us.fetch_add(us, Ordering::Relaxed));
    }

    /// Returns the time that the request spent waiting for peers. Overlapping waits count once.
    pub fn peers(&self) -> Duration {
        self.peers_now().waited
    }

    /// The peer that the request waited for longest, if any.
    pub fn slowest_peer(&self) -> Option<NodeId> {
        self.peers_now().slowest.map(|(_, peer)| peer)
    }

    fn peers_now(&self) -> MutexGuard<'_, PeerWaits> {
        lock(&self.0.peers)
    }
}

impl TimedWrite {
    /// Starts timing a write of the current request. Returns `None` outside a request.
    pub fn begin() -> Option<TimedWrite> {
        let context = RequestContext::current()?;
        Some(TimedWrite {
            context,
            sent: monotonic_now(),
        })
    }

    /// Returns the context of the request that the write belongs to.
    pub fn context(&self) -> &RequestContext {
        &self.context
    }

    /// Returns the tenant that the write is charged to.
    pub fn tenant(&self) -> Option<Tenant> {
        self.context.0.tenant.get().copied()
    }

    /// Records the write's queueing time and commit time, given when its local commit `began` and
    /// `ended`.
    pub fn committed(&self, began: Instant, ended: Instant) {
        let longest = |time: &AtomicU64, from: Instant, to: Instant| {
            let us =
                u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX);
            time.fetch_max(us, Ordering::Relaxed);
        };
        longest(&self.context.0.queue_us, self.sent, began);
        longest(&self.context.0.journal_us, began, ended);
    }

    /// Records that the response of `peer` was the last thing that the write waited for. This makes
    /// `peer` the request's slowest peer, unless a longer wait is already recorded.
    pub fn decided_by(&self, peer: NodeId) {
        let mut peers = self.context.peers_now();
        peers.slowest = peers.slowest.max(Some((self.sent.elapsed(), peer)));
    }

    /// Records that the write has completed. Time not spent in the local queues or the local commit
    /// counts as waiting for peers.
    pub fn answered(&self) {
        let here = self.context.queue() + self.context.journal();
        let peers = self.sent.elapsed().saturating_sub(here);
        let mut noted = self.context.peers_now();
        noted.waited = noted.waited.max(peers);
    }
}

impl TimedPeerRequest {
    /// Starts timing a request to `peer`. Returns `None` outside a request.
    pub fn begin(peer: NodeId) -> Option<TimedPeerRequest> {
        let context = RequestContext::current()?;
        let mut peers = context.peers_now();
        peers.open += 1;
        let sent = monotonic_now();
        peers.since.get_or_insert(sent);
        drop(peers);
        Some(TimedPeerRequest {
            context,
            peer,
            sent,
        })
    }
}

impl Drop for TimedPeerRequest {
    fn drop(&mut self) {
        let mut peers = self.context.peers_now();
        peers.slowest = peers.slowest.max(Some((self.sent.elapsed(), self.peer)));
        peers.open -= 1;
        if peers.open == 0
            && let Some(since) = peers.since.take()
        {
            peers.waited += since.elapsed();
        }
    }
}

/// A request id, which is logged and returned in the `x-amz-request-id` response header.
///
/// The node that receives a request generates the id at random, so the id reveals nothing about
/// other requests. This is not the idempotency key, which a client chooses to make a write safe to
/// retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CorrelationId(pub [u8; 8]);

/// The ids of the client requests that caused a piece of work: a single id, which needs no
/// allocation, or the ids of a batch of requests.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CorrelationIds {
    first: Option<CorrelationId>,
    others: Vec<CorrelationId>,
}

impl CorrelationId {
    /// Returns the id as 16 lower-case hex digits in ASCII.
    pub fn digits(self) -> [u8; 16] {
        let number = u64::from_be_bytes(self.0);
        std::array::from_fn(|at| b"0123456789abcdef"[(number >> (60 - 4 * at) & 15) as usize])
    }
}

impl fmt::Display for CorrelationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl CorrelationIds {
    /// Returns whether there are no ids, which means that no client request caused the work.
    pub fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Returns the ids in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = CorrelationId> {
        self.first.iter().chain(&self.others).copied()
    }
}

impl From<CorrelationId> for CorrelationIds {
    fn from(id: CorrelationId) -> CorrelationIds {
        CorrelationIds {
            first: Some(id),
            others: Vec::new(),
        }
    }
}

/// Appends ids, skipping consecutive duplicates. Ids beyond [`CORRELATION_IDS_MAX`] are dropped.
impl Extend<CorrelationId> for CorrelationIds {
    fn extend<I: IntoIterator<Item = CorrelationId>>(&mut self, ids: I) {
        for id in ids {
            let last = *self.others.last().unwrap_or(self.first.get_or_insert(id));
            if id != last && 1 + self.others.len() < CORRELATION_IDS_MAX {
                self.others.push(id);
            }
        }
    }
}

impl FromIterator<CorrelationId> for CorrelationIds {
    fn from_iter<I: IntoIterator<Item = CorrelationId>>(ids: I) -> CorrelationIds {
        let mut all = CorrelationIds::default();
        all.extend(ids);
        all
    }
}

/// Formats the ids as a comma-separated list.
impl fmt::Display for CorrelationIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter()
            .enumerate()
            .try_for_each(|(at, id)| write!(f, "{}{id}", if at == 0 { "" } else { "," }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_records_its_longest_queue_and_journal_times() {
        let context = RequestContext::default();
        let write = context.scope(async { TimedWrite::begin() }).await.unwrap();
        let ms = Duration::from_millis;
        write.committed(write.sent + ms(3), write.sent + ms(10));
        write.committed(write.sent + ms(5), write.sent + ms(6));
        assert_eq!((context.queue(), context.journal()), (ms(5), ms(7)));
        assert!(
            TimedWrite::begin().is_none(),
            "this one is outside a request"
        );
    }

    #[tokio::test]
    async fn concurrent_peer_requests_count_as_one_wait() {
        let context = RequestContext::default();
        let begin = |number| TimedPeerRequest::begin(NodeId([number; 32]));
        let (second, first) = context.scope(async { (begin(2), begin(1)) }).await;
        drop(first);
        assert_eq!(context.peers(), Duration::ZERO, "one is not answered yet");
        let open_since = context.peers_now().since.unwrap();
        drop(second);
        assert!(context.peers() <= open_since.elapsed());
        assert!(context.peers_now().since.is_none());
        assert_eq!(context.slowest_peer(), Some(NodeId([2; 32])));
    }

    fn id(number: u64) -> CorrelationId {
        CorrelationId(number.to_be_bytes())
    }

    #[test]
    fn the_header_and_the_log_spell_an_id_alike() {
        assert_eq!(&id(0x0123_4567_89ab_cdef).digits(), b"0123456789abcdef");
        assert_eq!(id(0x0123_4567_89ab_cdef).to_string(), "0123456789abcdef");
    }

    #[test]
    fn a_batch_names_a_request_once_for_all_its_parts_and_is_bounded() {
        let ids = CorrelationIds::from_iter([1, 1, 2, 2].map(id));
        assert_eq!(ids.to_string(), "0000000000000001,0000000000000002");
        assert_eq!(
            (0..10_000)
                .map(id)
                .collect::<CorrelationIds>()
                .iter()
                .count(),
            CORRELATION_IDS_MAX
        );
    }
}
