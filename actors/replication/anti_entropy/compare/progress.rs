//! Counters of anti-entropy for metrics, the admin API and the log.

use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};

/// A snapshot of anti-entropy's counters and queues.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EntropyProgress {
    /// The time of the snapshot, by a monotonic clock of this run.
    pub now_ms: u64,
    /// Comparisons that ended with equal replicas, since the start.
    pub comparisons: u64,
    /// Rounds that finished, since the start.
    pub rounds: u64,
    /// Rounds that were aborted, since the start.
    pub failures: u64,
    /// Rounds that were aborted since the last one that finished.
    pub consecutive_failures: u64,
    /// The last aborted round.
    pub last_failure: Option<RoundFailure>,
    /// Items that rounds of this node repaired, since the start.
    pub items: u64,
    /// Bytes of requests and responses, since the start.
    pub bytes: u64,
    /// Shards that differ from a replica and wait for their round.
    pub waiting: usize,
    /// Rounds that are running.
    pub running: usize,
    /// Milliseconds until the rate limit allows the next request.
    pub throttled_ms: u64,
    /// Shards that this node holds, or is removing.
    pub held: usize,
    /// Shards that this node gained and that are not complete.
    pub receiving: usize,
    /// Shards that are recovering from data loss.
    pub recovering: usize,
    /// Shards that are being removed.
    pub dropping: usize,
    /// Pairs of a shard and a replica that were not compared since the start.
    pub never_compared: usize,
    /// Milliseconds since the oldest comparison among the other pairs.
    pub oldest_ms: u64,
    /// The comparisons with each node that shares shards with this one.
    pub peers: BTreeMap<NodeId, PeerProgress>,
}

/// An aborted round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoundFailure {
    /// The shard.
    pub shard: ShardIndex,
    /// The other replica.
    pub peer: NodeId,
    /// When, by the clock of [`EntropyProgress::now_ms`].
    pub at_ms: u64,
}

/// The comparisons with one other node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerProgress {
    /// Whether the link is up.
    pub is_up: bool,
    /// Shards that both hold.
    pub shards: usize,
    /// Shards that were equal at the last comparison and are not due again yet.
    pub equal: usize,
    /// Shards that differed at the last comparison.
    pub differing: usize,
}

impl EntropyProgress {
    /// Whether any shard is being received, recovered or removed.
    pub fn is_handing_over(&self) -> bool {
        self.receiving + self.recovering + self.dropping > 0
    }

    /// Log lines for the activities that began or ended since `before`.
    pub(super) fn lines_since(&self, before: &EntropyProgress) -> Vec<String> {
        let kinds = [
            (before.receiving, self.receiving, "being received"),
            (before.recovering, self.recovering, "recovering from data loss"),
            (before.dropping, self.dropping, "being removed, as the layout gives them to other nodes"),
        ];
        let line = |(before, now, what)| match (before, now) {
            (0, 1..) => Some(format!("{now} shards are {what}")),
            (1.., 0) => Some(format!("no more shards are {what}")),
            (_, _) => None,
        };
        kinds.into_iter().filter_map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_and_end_of_a_hand_over_are_logged() {
        let at = |receiving, dropping| EntropyProgress { receiving, dropping, ..EntropyProgress::default() };
        assert_eq!(at(1024, 0).lines_since(&at(0, 0)), ["1024 shards are being received"]);
        assert!(at(3, 0).lines_since(&at(1024, 0)).is_empty());
        let through = at(0, 7).lines_since(&at(3, 0));
        assert_eq!(
            through,
            [
                "no more shards are being received",
                "7 shards are being removed, as the layout gives them to other nodes"
            ]
        );
    }
}
