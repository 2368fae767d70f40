//! What the operations keep between requests.

use super::batch_gate::BatchGate;
use super::bucket_watch::shell::WatchedBuckets;
use super::conditional::shell::LeaderQueues;
use super::router::Router;
use super::take::claims::Claims;
use super::write::shell::Writer;
use std::sync::Arc;

/// The state of the operations at one node. Its own requests and those of other nodes share it.
pub(super) struct Operations {
    pub(super) router: Arc<Router>,
    pub(super) leader_queues: LeaderQueues,
    pub(super) claims: Claims,
    pub(super) watched_buckets: WatchedBuckets,
    pub(super) batch_gate: Arc<BatchGate>,
}

impl Operations {
    pub(super) fn new(router: Arc<Router>) -> Operations {
        let (leader_queues, claims, watched_buckets, batch_gate) = Default::default();
        Operations { router, leader_queues, claims, watched_buckets, batch_gate }
    }

    pub(super) fn writer(&self) -> Writer<'_> {
        Writer::new(&self.router, &self.leader_queues)
    }
}
