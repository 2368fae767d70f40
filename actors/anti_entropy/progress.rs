//! Counters of anti-entropy for metrics, the admin API and the log.

use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::ANTI_ENTROPY_RATE_WINDOW_MS;

/// A snapshot of anti-entropy's counters and queues.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AntiEntropyProgress {
    /// The time of the snapshot, by a monotonic clock of this run.
    pub now_ms: u64,
    /// Comparisons that ended with equal replicas, since the start.
    pub comparisons: u64,
    /// Rounds that finished, since the start.
    pub repairs: u64,
    /// Rounds that were aborted, since the start.
    pub failures: u64,
    /// Rounds that were aborted since the last one that finished.
    pub consecutive_failures: u64,
    /// The last aborted round.
    pub last_failure: Option<RepairFailure>,
    /// Items that rounds of this node repaired, since the start.
    pub items: u64,
    /// Bytes of requests and responses, since the start.
    pub bytes: u64,
    /// Shards that differ from a replica and wait for their round.
    pub waiting: usize,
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
    /// The items of the shards that are being received or are recovering.
    pub fill: FillProgress,
    /// Pairs of a shard and a replica that were not compared since the start.
    pub never_compared: usize,
    /// Milliseconds since the oldest comparison among the other pairs.
    pub oldest_ms: u64,
    /// The comparisons with each node that shares shards with this one.
    pub peers: BTreeMap<NodeId, PeerProgress>,
}

/// How far the incomplete shards are filled. All zero while there are none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FillProgress {
    /// The items that their other replicas reported.
    pub items: u64,
    /// How many of them this node stores.
    pub stored: u64,
    /// The recent growth of `stored`, per second.
    pub items_per_s: u64,
    /// The time that `items_per_s` is the average of, in milliseconds.
    pub measured_ms: u64,
}

impl FillProgress {
    /// The seconds that the missing items take at the recent rate; `None` if none are missing, or
    /// none arrive.
    pub fn seconds_left(&self) -> Option<u64> {
        let missing = self.items.saturating_sub(self.stored);
        (missing > 0 && self.items_per_s > 0).then(|| missing.div_ceil(self.items_per_s))
    }

    /// Adds the rate, as a moving average that continues the one of `before`.
    pub(super) fn with_rate(self, before: &FillProgress, elapsed_ms: u64) -> FillProgress {
        // A new total comes with the items that its shards had already.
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

/// An aborted round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RepairFailure {
    pub shard: ShardIndex,
    /// The other replica.
    pub peer: NodeId,
    /// When, by the clock of [`AntiEntropyProgress::now_ms`].
    pub at_ms: u64,
}

/// The comparisons with one other node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerProgress {
    pub is_up: bool,
    /// Shards that both hold.
    pub shards: usize,
    /// Shards that were equal at the last comparison and are not due again yet.
    pub equal: usize,
    /// Shards that differed at the last comparison.
    pub differing: usize,
}

impl AntiEntropyProgress {
    /// Whether any shard is being received, recovered or removed.
    pub fn is_handing_over(&self) -> bool {
        self.receiving + self.recovering + self.dropping > 0
    }

    /// Log lines for the activities that began or ended since `before`.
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
