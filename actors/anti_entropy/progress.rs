//! Counters of anti-entropy for metrics, the admin API and the log.

use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::ANTI_ENTROPY_RATE_WINDOW_MS;

/// A snapshot of anti-entropy's counters and queues.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AntiEntropyProgress {
    /// The time at which this snapshot was taken, in milliseconds on a monotonic clock that starts
    /// with the anti-entropy actor.
    pub now_ms: u64,
    /// The number of comparisons since startup that ended with equal replicas, either immediately
    /// or after a repair.
    pub comparisons: u64,
    /// The number of repairs that this node has initiated and finished since startup.
    pub repairs: u64,
    /// The number of repairs that this node has initiated and then aborted since startup.
    pub failures: u64,
    /// The number of repairs that were aborted since the last successful repair.
    pub consecutive_failures: u64,
    /// The most recently aborted repair, if any.
    pub last_failure: Option<RepairFailure>,
    /// The number of items that this node's finished repairs have copied or merged since startup.
    pub items: u64,
    /// The total size of the requests that this node has sent since startup and of their responses,
    /// in bytes.
    pub bytes: u64,
    /// The number of queued repairs. A shard counts once for each peer with which a repair is
    /// queued.
    pub waiting: usize,
    /// The number of repairs in progress, including repairs that are paused before a recheck.
    pub running: usize,
    /// The number of milliseconds until the rate limit allows the next repair request.
    pub throttled_ms: u64,
    /// The number of shards that this node stores, including shards that it is removing.
    pub held: usize,
    /// The number of shards that are catching up to a new layout version, usually because this node
    /// has gained them.
    pub receiving: usize,
    /// The number of shards that are recovering from data loss.
    pub recovering: usize,
    /// The shards that have lost rows and have fetched all that their other replicas still have,
    /// but cannot finish because some of those replicas are recovering too. Each shard comes with
    /// its loss count at the time of the comparisons.
    pub exhausted: Vec<(ShardIndex, troupe_shard::LossCount)>,
    /// The number of shards whose rows are being removed, because the layout no longer assigns them
    /// to this node.
    pub dropping: usize,
    /// The progress in fetching the items of the shards that are newly gained or recovering from
    /// data loss.
    pub fill: FillProgress,
    /// The number of (shard, peer) pairs that have not been found equal or repaired since startup.
    pub never_compared: usize,
    /// The age of the least recent successful comparison of any (shard, peer) pair, in
    /// milliseconds. The pairs in `never_compared` are ignored.
    pub oldest_ms: u64,
    /// The comparison status for each peer that shares at least one shard with this node.
    pub peers: BTreeMap<NodeId, PeerProgress>,
}

/// The progress in fetching the items of this node's out-of-sync shards, which are newly gained or
/// recovering from data loss. All fields are zero while there are no such shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FillProgress {
    /// The total number of items in the out-of-sync shards, as reported by their other replicas.
    pub items: u64,
    /// The part of `items` that this node already stores.
    pub stored: u64,
    /// The recent growth of `stored`, in items per second.
    pub items_per_s: u64,
    /// The length of the period over which `items_per_s` is averaged, in milliseconds.
    pub measured_ms: u64,
}

impl FillProgress {
    /// Estimates the seconds until all missing items have arrived, at the recent rate. Returns
    /// `None` if no items are missing or the rate is zero.
    pub fn seconds_left(&self) -> Option<u64> {
        let missing = self.items.saturating_sub(self.stored);
        (missing > 0 && self.items_per_s > 0).then(|| missing.div_ceil(self.items_per_s))
    }

    /// Returns `self` with `items_per_s` and `measured_ms` filled in. The rate is a moving average
    /// that continues from `before`, the snapshot that was taken `elapsed_ms` earlier. Returns
    /// `self` unchanged if either snapshot has no items to fetch.
    pub(super) fn with_rate(self, before: &FillProgress, elapsed_ms: u64) -> FillProgress {
        // In the first snapshot of a fill, `stored` includes items that the shards already had.
        // These must not count as arrivals.
        let is_same_fill = before.items > 0 && self.items > 0;
        let arrived = self.stored.saturating_sub(before.stored);
        let earlier_ms = before.measured_ms.min(ANTI_ENTROPY_RATE_WINDOW_MS);
        let measured_ms = earlier_ms + elapsed_ms;
        let sum = before
            .items_per_s
            .saturating_mul(earlier_ms)
            .saturating_add(arrived.saturating_mul(1000));
        match sum.checked_div(measured_ms) {
            Some(items_per_s) if is_same_fill => FillProgress {
                items_per_s,
                measured_ms,
                ..self
            },
            Some(_) | None => self,
        }
    }
}

/// The shard, peer and time of a repair that was aborted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RepairFailure {
    pub shard: ShardIndex,
    /// The peer with which the shard was being repaired.
    pub peer: NodeId,
    /// The time at which the repair was aborted, on the same clock as
    /// [`AntiEntropyProgress::now_ms`].
    pub at_ms: u64,
}

/// The status of the digest comparisons between this node and one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerProgress {
    pub is_up: bool,
    /// The number of shards that both this node and the peer store.
    pub shards: usize,
    /// The number of shared shards that were equal at their last comparison and are not yet due for
    /// the next comparison.
    pub equal: usize,
    /// The number of shared shards that differed at their last comparison, or that have a repair
    /// queued or running.
    pub differing: usize,
}

impl AntiEntropyProgress {
    /// Returns whether any local shard is catching up to a layout version, recovering from data
    /// loss, or being removed.
    pub fn is_handing_over(&self) -> bool {
        self.receiving + self.recovering + self.dropping > 0
    }

    /// Returns a log line for each kind of activity (receiving, recovering or removing shards) that
    /// has started or ended since the snapshot `before`.
    pub(super) fn lines_since(&self, before: &AntiEntropyProgress) -> Vec<String> {
        let kinds = [
            (before.receiving, self.receiving, "being received"),
            (
                before.recovering,
                self.recovering,
                "recovering from data loss",
            ),
            (
                before.dropping,
                self.dropping,
                "being removed, as the layout gives them to other nodes",
            ),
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
    fn the_time_left_follows_the_recent_rate_and_ignores_what_was_stored_before_a_restart() {
        let at = |stored| FillProgress {
            items: 1_000_000,
            stored,
            ..FillProgress::default()
        };
        let resumed = at(500_000).with_rate(&FillProgress::default(), 1000);
        assert_eq!(resumed.seconds_left(), None);
        let mut fill = at(501_000).with_rate(&resumed, 1000);
        assert_eq!((fill.items_per_s, fill.seconds_left()), (1000, Some(499)));
        for _ in 0..300 {
            fill = at(fill.stored + 100).with_rate(&fill, 1000);
        }
        assert_eq!(fill.items_per_s, 100);
        assert_eq!(at(1_000_000).with_rate(&fill, 1000).seconds_left(), None);
    }

    #[test]
    fn the_start_and_end_of_a_hand_over_are_logged() {
        let at = |receiving, dropping| AntiEntropyProgress {
            receiving,
            dropping,
            ..AntiEntropyProgress::default()
        };
        assert_eq!(
            at(1024, 0).lines_since(&at(0, 0)),
            ["1024 shards are being received"]
        );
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
