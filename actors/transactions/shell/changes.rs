//! Counts and logs the leader changes that this node observes while routing its transactions. A
//! single fault moves hundreds of shards, so the log has one line for all shards with the same old
//! leader, new leader and cause.

use crate::leader_selection::{ChangeCause, LeaderRanking};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::LEADER_LOG_INTERVAL_S;
use troupe_base::lock;
use troupe_quorum::router::Router;

pub(crate) struct LeaderChanges {
    /// For each shard, the leader that decided the last transaction that this node routed.
    last: Vec<Mutex<Option<NodeId>>>,
    /// The leader changes that have not been logged yet, each with its shards. Whenever the map is
    /// not empty, a task is scheduled to log them.
    unlogged: Arc<Mutex<BTreeMap<Change, BTreeSet<ShardIndex>>>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    from: NodeId,
    to: NodeId,
    cause: ChangeCause,
}

impl Default for LeaderChanges {
    fn default() -> LeaderChanges {
        LeaderChanges {
            last: ShardIndex::all().map(|_| Mutex::default()).collect(),
            unlogged: Arc::default(),
        }
    }
}

impl LeaderChanges {
    /// Records that `leader` has decided a transaction that was routed with `leader_ranking`. If
    /// the shard's leader has changed, counts the change and schedules a log line.
    pub(crate) fn record(
        &self,
        router: &Router,
        shard: ShardIndex,
        leader: NodeId,
        leader_ranking: &LeaderRanking,
    ) {
        let last = lock(&self.last[shard.index()]).replace(leader);
        let usual = leader_ranking.replica_views.first().map(|first| first.node);
        let Some(from) = last.or(usual).filter(|from| *from != leader) else {
            return;
        };
        router.counts().leader_changes += 1;

        let change = Change {
            from,
            to: leader,
            cause: leader_ranking.cause_of_change(from, leader),
        };
        let mut unlogged = lock(&self.unlogged);
        if unlogged.is_empty() {
            self.log_soon(router);
        }
        unlogged.entry(change).or_default().insert(shard);
    }

    fn log_soon(&self, router: &Router) {
        let unlogged = Arc::clone(&self.unlogged);
        router.spawn(async move {
            tokio::time::sleep(Duration::from_secs(LEADER_LOG_INTERVAL_S)).await;
            let changes = std::mem::take(&mut *lock(&unlogged));
            for (Change { from, to, cause }, shards) in changes {
                let count = shards.len();
                log::info!(
                    "node {to} now leads {count} of the shards in place of node {from}, \
                     which {cause}"
                );
            }
        });
    }
}
