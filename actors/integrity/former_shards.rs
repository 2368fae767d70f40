//! Decides which shards a data loss may have affected. See "Which shards recover" in
//! `actors/integrity/design/data-loss.md`.

use troupe_control::layout::ShardSet;

/// The shards that a node may have stored at the time when it lost data.
///
/// The set is not persisted. After a restart it is computed again from a later layout, which still
/// includes every affected shard that remains assigned to the node.
#[derive(Debug, Default)]
pub(crate) struct FormerShards {
    /// The incarnation that began with the data loss, and the node's shards in the first layout
    /// confirmed as current in that incarnation. `None` until such a layout is known.
    known: Option<(u64, ShardSet)>,
}

impl FormerShards {
    /// Returns the shards that may be affected by the data loss with which `incarnation` began.
    /// Returns `None` if any shard may be affected, because no layout has been confirmed as current
    /// since the loss.
    pub(crate) fn of(&self, incarnation: u64) -> Option<ShardSet> {
        let known = self.known.filter(|(known, _)| *known == incarnation);
        known.map(|(_, shards)| shards)
    }

    /// Records `held` as the node's shards according to a layout that is confirmed as current. Only
    /// the first call for each incarnation has an effect.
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
