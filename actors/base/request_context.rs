//! Records where a request spends its time, for the log of slow requests.
//!
//! [`RequestContext::scope`] runs a request with its [`RequestContext`] in a task-local variable. Code that makes the
//! request wait adds the time there. The variable also names the request's access key, for queues that keys share.

use crate::account::Account;
use crate::clock::monotonic_now;
use crate::ids::NodeId;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

tokio::task_local! {
    static CURRENT_REQUEST: RequestContext;
}

/// Names the account of the current request.
pub fn set_current_account(account: Account) {
    let _ = CURRENT_REQUEST.try_with(|timing| timing.0.account.set(account));
}

/// The account of the current request; `None` outside a client's request.
pub fn current_account() -> Option<Account> {
    CURRENT_REQUEST.try_with(|timing| timing.0.account.get().copied()).ok().flatten()
}

/// The time that one request waited for queues, the disk, the journal and peers. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RequestContext(Arc<Times>);

#[derive(Debug, Default)]
struct Times {
    account: OnceLock<Account>,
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
    timing: RequestContext,
    sent: Instant,
}

/// Times one request to a peer, until it is dropped.
#[derive(Debug)]
pub struct TimedPeerRequest {
    timing: RequestContext,
    peer: NodeId,
    sent: Instant,
}

impl RequestContext {
    /// Runs `request` and records its waiting times here.
    pub fn scope<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT_REQUEST.scope(self.clone(), request)
    }

    /// The longest time that one of the request's writes was queued in a shard and a lane.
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
        let _ = CURRENT_REQUEST.try_with(|timing| timing.0.disk_us.fetch_add(us, Ordering::Relaxed));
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
        self.0.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TimedWrite {
    /// Starts timing a write of the current request. Returns `None` outside a timed request.
    pub fn begin() -> Option<TimedWrite> {
        let timing = CURRENT_REQUEST.try_with(RequestContext::clone).ok()?;
        Some(TimedWrite { timing, sent: monotonic_now() })
    }

    /// Records when the write's transaction began and ended.
    pub fn committed(&self, began: Instant, ended: Instant) {
        let longest = |time: &AtomicU64, from: Instant, to: Instant| {
            let us = u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX);
            time.fetch_max(us, Ordering::Relaxed);
        };
        longest(&self.timing.0.queue_us, self.sent, began);
        longest(&self.timing.0.journal_us, began, ended);
    }

    /// Records that the reply of `peer` was the last thing that the write waited for.
    pub fn decided_by(&self, peer: NodeId) {
        let mut peers = self.timing.peers_now();
        peers.slowest = peers.slowest.max(Some((self.sent.elapsed(), peer)));
    }

    /// Records that the write was answered. Time not spent on the local queue or journal counts as waiting for peers.
    pub fn answered(&self) {
        let here = self.timing.queue() + self.timing.journal();
        let peers = self.sent.elapsed().saturating_sub(here);
        let mut noted = self.timing.peers_now();
        noted.waited = noted.waited.max(peers);
    }
}

impl TimedPeerRequest {
    /// Starts timing a request to `peer`. Returns `None` outside a timed request.
    pub fn begin(peer: NodeId) -> Option<TimedPeerRequest> {
        let timing = CURRENT_REQUEST.try_with(RequestContext::clone).ok()?;
        let mut peers = timing.peers_now();
        peers.open += 1;
        let sent = monotonic_now();
        peers.since.get_or_insert(sent);
        drop(peers);
        Some(TimedPeerRequest { timing, peer, sent })
    }
}

impl Drop for TimedPeerRequest {
    fn drop(&mut self) {
        let mut peers = self.timing.peers_now();
        peers.slowest = peers.slowest.max(Some((self.sent.elapsed(), self.peer)));
        peers.open -= 1;
        if peers.open == 0
            && let Some(since) = peers.since.take()
        {
            peers.waited += since.elapsed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_records_its_longest_queue_and_journal_times() {
        let timing = RequestContext::default();
        let write = timing.scope(async { TimedWrite::begin() }).await.unwrap();
        let ms = Duration::from_millis;
        write.committed(write.sent + ms(3), write.sent + ms(10));
        write.committed(write.sent + ms(5), write.sent + ms(6));
        assert_eq!((timing.queue(), timing.journal()), (ms(5), ms(7)));
        assert!(TimedWrite::begin().is_none(), "this one is outside a timed request");
    }

    #[tokio::test]
    async fn concurrent_peer_requests_count_as_one_wait() {
        let timing = RequestContext::default();
        let begin = |number| TimedPeerRequest::begin(NodeId([number; 32]));
        let (second, first) = timing.scope(async { (begin(2), begin(1)) }).await;
        drop(first);
        assert_eq!(timing.peers(), Duration::ZERO, "one is not answered yet");
        let open_since = timing.peers_now().since.unwrap();
        drop(second);
        assert!(timing.peers() <= open_since.elapsed());
        assert!(timing.peers_now().since.is_none());
        assert_eq!(timing.slowest_peer(), Some(NodeId([2; 32])));
    }
}
