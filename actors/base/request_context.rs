//! The client's request that a task works for: its id, its account, and where it spends its time.
//!
//! [`RequestContext::scope`] puts the context into a task-local variable. The log takes the id from
//! there, fair queues take the account, and code that makes the request wait adds the time. The
//! transport sends a [`RequestOrigin`] with each request to a peer, which serves it in a context of
//! its own. A spawned task has no context unless it is given one.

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

/// The target of the log lines that follow a request through the cluster.
pub const REQUEST_LOG_TARGET: &str = "troupe::request";

tokio::task_local! {
    static CURRENT_REQUEST: RequestContext;
}

/// Names the account of the current request. Only the first call counts.
pub fn set_current_tenant(tenant: Tenant) {
    let _ = CURRENT_REQUEST.try_with(|context| context.0.tenant.set(tenant));
}

/// Runs `work` on an account, outside the request that has caused it.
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

/// The account of the current request; `None` outside a client's request.
pub fn current_tenant() -> Option<Tenant> {
    CURRENT_REQUEST
        .try_with(|context| context.0.tenant.get().copied())
        .ok()
        .flatten()
}

/// The id of the current request; of a batch, the first one.
pub fn current_correlation_id() -> Option<CorrelationId> {
    CURRENT_REQUEST
        .try_with(|context| context.ids().iter().next())
        .ok()
        .flatten()
}

/// Names the client's W3C `traceparent` for the current request. Only the first call counts.
pub fn set_current_traceparent(traceparent: &str) {
    let _ = CURRENT_REQUEST.try_with(|context| context.0.traceparent.set(traceparent.into()));
}

/// The part of a context that travels with a request to a peer. The default stands for a node's own
/// work.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RequestOrigin {
    /// The account that the work is charged to.
    pub tenant: Option<Tenant>,
    /// The clients' requests that it is done for.
    pub ids: CorrelationIds,
}

/// One request at one node, or a batch of them. Clones share it.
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
    /// The longest wait for one node.
    slowest: Option<(Duration, NodeId)>,
}

/// Times one write on its way to the disk.
#[derive(Clone, Debug)]
pub struct TimedWrite {
    context: RequestContext,
    sent: Instant,
}

/// Times one request to a peer, until it is dropped.
#[derive(Debug)]
pub struct TimedPeerRequest {
    context: RequestContext,
    peer: NodeId,
    sent: Instant,
}

impl RequestOrigin {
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
    /// The context of these requests, without an account so far.
    pub fn new(ids: impl Into<CorrelationIds>) -> RequestContext {
        RequestOrigin {
            tenant: None,
            ids: ids.into(),
        }
        .into()
    }

    /// The context that this task runs in, if any.
    pub fn current() -> Option<RequestContext> {
        CURRENT_REQUEST.try_with(RequestContext::clone).ok()
    }

    /// The ids that log lines in this context carry.
    pub fn ids(&self) -> &CorrelationIds {
        &self.0.ids
    }

    /// The client's W3C `traceparent`. Only the node that the client called knows it.
    pub fn traceparent(&self) -> Option<&str> {
        self.0.traceparent.get().map(|text| &**text)
    }

    /// Calls `work` in this context.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT_REQUEST.sync_scope(self.clone(), work)
    }

    /// Runs `request` in this context.
    pub fn scope<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT_REQUEST.scope(self.clone(), request)
    }

    /// The longest time that one of the request's writes was queued in a shard and a committer.
    pub fn queue(&self) -> Duration {
        Duration::from_micros(self.0.queue_us.load(Ordering::Relaxed))
    }

    /// The longest time that one of the request's writes took to commit on this node.
    pub fn journal(&self) -> Duration {
        Duration::from_micros(self.0.journal_us.load(Ordering::Relaxed))
    }

    /// The time spent waiting for rows that were not in this node's memory.
    pub fn disk(&self) -> Duration {
        Duration::from_micros(self.0.disk_us.load(Ordering::Relaxed))
    }

    /// Adds to [`RequestContext::disk`] of the current request, if there is one.
    pub fn waited_for_disk(time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let _ =
            CURRENT_REQUEST.try_with(|context| context.0.disk_us.fetch_add(us, Ordering::Relaxed));
    }

    /// The time spent waiting for peers.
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

    /// The request that the write belongs to.
    pub fn context(&self) -> &RequestContext {
        &self.context
    }

    /// The account of the write's request.
    pub fn tenant(&self) -> Option<Tenant> {
        self.context.0.tenant.get().copied()
    }

    /// Records when the write's transaction began and ended.
    pub fn committed(&self, began: Instant, ended: Instant) {
        let longest = |time: &AtomicU64, from: Instant, to: Instant| {
            let us =
                u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX);
            time.fetch_max(us, Ordering::Relaxed);
        };
        longest(&self.context.0.queue_us, self.sent, began);
        longest(&self.context.0.journal_us, began, ended);
    }

    /// Records that the reply of `peer` was the last thing that the write waited for.
    pub fn decided_by(&self, peer: NodeId) {
        let mut peers = self.context.peers_now();
        peers.slowest = peers.slowest.max(Some((self.sent.elapsed(), peer)));
    }

    /// Records that the write was answered. Time not spent on the local queue or journal counts as
    /// waiting for peers.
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

/// The `x-amz-request-id` of an answer. The node that receives a request draws it at random, so it
/// tells nothing about other requests. It is not the id that a client chooses to have a request
/// applied only once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CorrelationId(pub [u8; 8]);

/// The requests that some work is done for: one, which needs no allocation, or those of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CorrelationIds {
    first: Option<CorrelationId>,
    others: Vec<CorrelationId>,
}

impl CorrelationId {
    /// Its text: 16 lower-case hex digits.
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
    /// Whether the work is for no client.
    pub fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// The ids, in the order in which they were added.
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

/// Leaves out an id that equals the one before it, and those beyond [`CORRELATION_IDS_MAX`].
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

/// Separated by commas.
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
