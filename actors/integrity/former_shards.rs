//! Decides which shards a data loss may have affected. See "Which shards recover" in
//! `docs/design/data-loss.md`.

use troupe_control::layout::ShardSet;

/// The shards that a node may have held when it lost data.
///
/// The set is not stored. After a restart it is determined again from a later layout, which still
/// includes every former shard that the node holds.
#[derive(Debug, Default)]
pub(crate) struct FormerShards {
    /// The incarnation that began with the loss, and the shards of its first current layout.
    known: Option<(u64, ShardSet)>,
}

impl FormerShards {
    /// Returns the shards that the loss which began `incarnation` may have affected, or `None` if
    /// that may be any shard, because the node has not had a current layout since.
    pub(crate) fn of(&self, incarnation: u64) -> Option<ShardSet> {
        let known = self.known.filter(|(known, _)| *known == incarnation);
        known.map(|(_, shards)| shards)
    }

    /// Records that a current layout assigns `held` to the node. Only the first call for each
    /// incarnation has an effect.
    pub(crate) fn record(&mut self, incarnation: u64, held: ShardSet) {
        if self.of(incarnation).is_none() {
            self.known = Some((incarnation, held));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_is_gained_later_is_affected_only_by_a_further_loss() {
        let mut former = FormerShards::default();
        assert_eq!(former.of(1), None);

        former.record(1, ShardSet::default());
        former.record(1, ShardSet::ALL);
        assert_eq!(former.of(1), Some(ShardSet::default()));

        assert_eq!(former.of(2), None);
        former.record(2, ShardSet::ALL);
        assert_eq!(former.of(2), Some(ShardSet::ALL));
    }
}
