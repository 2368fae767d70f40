//! Checks whether clients can read and write. It queries the replicas, because a working link does
//! not prove a working replica.

use super::disk::Disk;
use super::operator;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;
use troupe_admin::{LocalAnswer, LocalCall, LocalServing, ShardAvailability};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::job::Progress;
use troupe_control::Control;
use troupe_control::layout::{Layout, ReplicaSet};
use troupe_gateway::metrics::CountedPeers;
use troupe_shard::Shards;
use troupe_transport::{DiskState, LinkState, Transport};

/// How long a replica may take to respond to an availability check, in addition to the network
/// latency. A slower replica counts as unavailable, because it would also delay clients.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the result of an availability check is cached. Load balancers check often, and
/// unauthenticated clients may do so too.
const CACHE_TTL: Duration = Duration::from_millis(250);

/// Queries the other nodes to determine how many shards can be read and written. Cheap to clone.
#[derive(Clone)]
pub(super) struct Prober {
    pub(super) node: NodeId,
    pub(super) control: Control,
    pub(super) shards: Shards,
    pub(super) disk: Disk,
    pub(super) rpc: Arc<CountedPeers>,
    pub(super) latest: Progress<Option<(Instant, ShardAvailability)>>,
}

impl Prober {
    /// Returns the shards for which this node can serve reads as a replica, and whether its disk
    /// accepts writes.
    pub(super) fn own(&self) -> LocalServing {
        LocalServing {
            votes: ShardIndex::all()
                .filter(|shard| self.shards.may_read(*shard))
                .collect(),
            takes_writes: self.disk.state() == DiskState::Writable,
        }
    }

    /// Asks all nodes in the layout for their status, and returns how many shards clients can
    /// currently read and write through this node. The result is cached for `CACHE_TTL`.
    pub(super) async fn ask(self) -> ShardAvailability {
        if !self.control.serves() {
            return ShardAvailability::default();
        }
        if let Some((_, served)) = self.latest.get().filter(|(at, _)| at.elapsed() < CACHE_TTL) {
            return served;
        }

        let layout = self.control.snapshot().layout.clone();
        let others = layout.nodes().into_iter().filter(|node| *node != self.node);
        let asked = others.map(|node| {
            let answer = operator::ask(&*self.rpc, node, &LocalCall::GetServing);
            let transit = self
                .rpc
                .links()
                .get(&node)
                .map_or_default(LinkState::transit);
            async move {
                match timeout(RESPONSE_TIMEOUT + transit, answer).await {
                    Ok(LocalAnswer::Success(answer)) => {
                        Some((node, serde_json::from_value(answer).ok()?))
                    }
                    Ok(LocalAnswer::Error(_)) | Err(_) => None,
                }
            }
        });
        let mut replicas: BTreeMap<NodeId, LocalServing> =
            join_all(asked).await.into_iter().flatten().collect();
        replicas.insert(self.node, self.own());

        let served = count(&layout, &replicas);
        *self.latest.lock() = Some((monotonic_now(), served));
        served
    }
}

/// Counts the shards that are available, given the status of the `replicas` that responded.
///
/// A shard is readable if it has a read quorum in the layout version that serves reads. It counts
/// in `by_quorum` if it also has a write quorum in every live version, and in `by_all` if all of
/// its replicas are available.
fn count(layout: &Layout, replicas: &BTreeMap<NodeId, LocalServing>) -> ShardAvailability {
    let votes = |set: &ReplicaSet, shard| {
        let voters = set.nodes.iter().filter(|node| {
            replicas
                .get(node)
                .is_some_and(|it| it.votes.contains(shard))
        });
        voters.count()
    };
    let writers = |set: &ReplicaSet| {
        set.nodes
            .iter()
            .filter(|node| replicas.get(node).is_some_and(|it| it.takes_writes))
            .count()
    };

    let mut served = ShardAvailability::default();
    for shard in ShardIndex::all() {
        let read = layout.read_set(shard);
        let written = layout.write_sets(shard);
        if written.is_empty() {
            continue;
        }

        let is_read = votes(read, shard) >= read.read_quorum;
        let is_written = written.iter().all(|set| writers(set) >= set.write_quorum);
        served.readable += usize::from(is_read);
        served.by_quorum += usize::from(is_read && is_written);

        let all_vote = votes(read, shard) == read.nodes.len();
        let all_write = written.iter().all(|set| writers(set) == set.nodes.len());
        served.by_all += usize::from(all_vote && all_write);
    }
    served
}
