//! What the operations keep between requests.

use super::admission::WriteAdmission;
use super::batch_gate::BatchGate;
use super::bucket_watch::shell::WatchedBuckets;
use super::quota::shell::QuotaScopes;
use super::router::Router;
use super::transact::route::TransactionRouter;
use super::transact::shell::LeaderQueues;
use super::transact::take::TakeQueues;
use super::transact::waiter::WaiterLines;
use super::write::shell::Writer;
use std::sync::Arc;
use troupe_shard::Quota;

/// The state of the operations at one node. Its own requests and those of other nodes share it.
pub(super) struct Operations {
    pub(super) router: Arc<Router>,
    pub(super) leader_queues: LeaderQueues,
    take_queues: TakeQueues,
    pub(super) waiter_lines: WaiterLines,
    pub(super) watched_buckets: WatchedBuckets,
    pub(super) batch_gate: Arc<BatchGate>,
    pub(super) quotas: QuotaScopes,
    pub(super) admission: WriteAdmission,
}

impl Operations {
    pub(super) fn new(router: Arc<Router>) -> Operations {
        let (leader_queues, take_queues, waiter_lines, watched_buckets, batch_gate, quotas, admission) =
            Default::default();
        Operations {
            router,
            leader_queues,
            take_queues,
            waiter_lines,
            watched_buckets,
            batch_gate,
            quotas,
            admission,
        }
    }

    pub(super) fn writer(&self, quota: Option<Quota>) -> Writer<'_> {
        Writer::new(&self.router, quota)
    }

    pub(super) fn transactions(&self) -> TransactionRouter<'_> {
        TransactionRouter {
            router: &self.router,
            leaders: &self.leader_queues,
            takes: &self.take_queues,
            admission: &self.admission,
            batch_gate: &self.batch_gate,
        }
    }
}
