//! What a request waits for, so that the log can say where the time of a slow one went.
//!
//! [`Waits::follow`] runs a request. Whoever makes it wait finds its [`Waits`] in the request's task, and notes the time there.

use crate::clock::monotonic_now;
use crate::ids::NodeId;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

tokio::task_local! {
    static OF_THIS_REQUEST: Waits;
}

/// How long one request waited, and for what. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Waits(Arc<Times>);

#[derive(Debug, Default)]
struct Times {
    queue_us: AtomicU64,
    journal_us: AtomicU64,
    peers: Mutex<Peers>,
}

#[derive(Debug, Default)]
struct Peers {
    /// Questions that are not answered.
    open: usize,
    since: Option<Instant>,
    waited: Duration,
    /// The longest wait for one node.
    slowest: Option<(Duration, NodeId)>,
}

/// A write that is followed on its way to the disk.
#[derive(Clone, Debug)]
pub struct FollowedWrite {
    waits: Waits,
    sent: Instant,
}

/// A question to another node, as long as nobody has answered it.
#[derive(Debug)]
pub struct OpenQuestion {
    waits: Waits,
    peer: NodeId,
    asked: Instant,
}

impl Waits {
    /// Runs a request whose waits are noted here.
    pub fn follow<F: Future>(&self, request: F) -> impl Future<Output = F::Output> + use<F> {
        OF_THIS_REQUEST.scope(self.clone(), request)
    }

    /// Until its writes had their turn in a shard and in a lane; the longest of them.
    pub fn queue(&self) -> Duration {
        Duration::from_micros(self.0.queue_us.load(Ordering::Relaxed))
    }

    /// For the commit of its writes at this node; the longest of them.
    pub fn journal(&self) -> Duration {
        Duration::from_micros(self.0.journal_us.load(Ordering::Relaxed))
    }

    /// For other nodes.
    pub fn peers(&self) -> Duration {
        self.peers_now().waited
    }

    /// The node that it waited for longest, if it waited for any.
    pub fn slowest_peer(&self) -> Option<NodeId> {
        self.peers_now().slowest.map(|(_, peer)| peer)
    }

    fn peers_now(&self) -> MutexGuard<'_, Peers> {
        self.0.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FollowedWrite {
    /// A write that the present request begins; `None` if nobody follows it.
    pub fn begin() -> Option<FollowedWrite> {
        let waits = OF_THIS_REQUEST.try_with(Waits::clone).ok()?;
        Some(FollowedWrite { waits, sent: monotonic_now() })
    }

    /// Its transaction began and ended.
    pub fn committed(&self, began: Instant, ended: Instant) {
        let longest = |time: &AtomicU64, from: Instant, to: Instant| {
            let us = u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX);
            time.fetch_max(us, Ordering::Relaxed);
        };
        longest(&self.waits.0.queue_us, self.sent, began);
        longest(&self.waits.0.journal_us, began, ended);
    }

    /// The answer of `peer` was the last thing that it waited for.
    pub fn decided_by(&self, peer: NodeId) {
        let mut peers = self.waits.peers_now();
        peers.slowest = peers.slowest.max(Some((self.sent.elapsed(), peer)));
    }

    /// It was answered: what it waited for beside this node's disk were the other replicas.
    pub fn answered(&self) {
        let here = self.waits.queue() + self.waits.journal();
        let peers = self.sent.elapsed().saturating_sub(here);
        let mut noted = self.waits.peers_now();
        noted.waited = noted.waited.max(peers);
    }
}

impl OpenQuestion {
    /// A question that the present request asks; `None` if nobody follows it.
    pub fn ask(peer: NodeId) -> Option<OpenQuestion> {
        let waits = OF_THIS_REQUEST.try_with(Waits::clone).ok()?;
        let mut peers = waits.peers_now();
        peers.open += 1;
        let asked = monotonic_now();
        peers.since.get_or_insert(asked);
        drop(peers);
        Some(OpenQuestion { waits, peer, asked })
    }
}

impl Drop for OpenQuestion {
    fn drop(&mut self) {
        let mut peers = self.waits.peers_now();
        peers.slowest = peers.slowest.max(Some((self.asked.elapsed(), self.peer)));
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
    async fn the_waits_of_a_request_are_noted_by_whoever_makes_it_wait() {
        let waits = Waits::default();
        let write = waits.follow(async { FollowedWrite::begin() }).await.unwrap();
        let ms = Duration::from_millis;
        write.committed(write.sent + ms(3), write.sent + ms(10));
        write.committed(write.sent + ms(5), write.sent + ms(6));
        assert_eq!((waits.queue(), waits.journal()), (ms(5), ms(7)));
        assert!(FollowedWrite::begin().is_none(), "nobody follows this one");
    }

    #[tokio::test]
    async fn questions_that_are_open_at_once_are_waited_for_once() {
        let waits = Waits::default();
        let ask = |number| OpenQuestion::ask(NodeId([number; 32]));
        let (second, first) = waits.follow(async { (ask(2), ask(1)) }).await;
        drop(first);
        assert_eq!(waits.peers(), Duration::ZERO, "one is not answered yet");
        let open_since = waits.peers_now().since.unwrap();
        drop(second);
        assert!(waits.peers() <= open_since.elapsed());
        assert!(waits.peers_now().since.is_none());
        assert_eq!(waits.slowest_peer(), Some(NodeId([2; 32])));
    }
}
