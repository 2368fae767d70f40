//! The history stamps that a subscriber has. A subscriber may send several stamps, each for some of
//! its shards. After a renewal, it has one stamp for all shards.

use troupe_base::ids::NodeId;
use troupe_causality::{Frontier, HistoryStamp, NodeTag, StoreChange};
use troupe_control::layout::ShardSet;

/// A subscriber's history stamps, without duplicates.
#[derive(Default)]
pub(super) struct HeldStamps(Vec<HeldStamp>);

pub(super) struct HeldStamp {
    pub(super) stamp: HistoryStamp,
    pub(super) shards: ShardSet,
    /// The subset of `shards` in which the subscriber resumes from the cursor that was issued with
    /// this stamp.
    pub(super) cursors: ShardSet,
}

impl HeldStamps {
    /// Adds `stamps` for `shards`, merging duplicates. The first of `stamps` must be the stamp that
    /// was issued with the subscriber's cursor.
    pub(super) fn add(&mut self, shards: ShardSet, stamps: &[HistoryStamp]) {
        let mut cursors = shards;
        for stamp in stamps {
            match self.0.iter_mut().find(|held| held.stamp == *stamp) {
                Some(held) => {
                    held.shards.extend_with(&shards);
                    held.cursors.extend_with(&cursors);
                }
                None => self.0.push(HeldStamp {
                    stamp: stamp.clone(),
                    shards,
                    cursors,
                }),
            }
            cursors = ShardSet::default();
        }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &HeldStamp> {
        self.0.iter()
    }

    /// Returns a frontier (one commit per replica) that covers everything the subscriber has
    /// received from `shards`, or `None` if no single stamp provides such a frontier.
    pub(super) fn last_received(&self, shards: &ShardSet) -> Option<&Frontier> {
        let is_last = |frontier: &&Frontier| {
            let mut others = self.iter().map(|held| held.stamp.received());
            others.all(|other| other == *frontier || frontier.continues(other))
        };
        let of_all_shards = self.iter().filter(|held| held.shards == *shards);
        of_all_shards
            .map(|held| held.stamp.received())
            .find(is_last)
    }

    pub(super) fn newest_named(&self, node: NodeId) -> Option<StoreChange> {
        self.named(node).max_by_key(|it| it.commit_number)
    }

    /// Returns whether the commit `last` is on the same timeline as, and not older than, every
    /// commit that the stamps record for `node`.
    pub(super) fn are_continued(&self, node: NodeId, last: StoreChange) -> bool {
        self.named(node).all(|named| last.continues(named))
    }

    /// Returns whether every stamp refers only to nodes in `replicas`. A stamp with
    /// `Frontier::GONE`, which was converted from a backup, never qualifies.
    pub(super) fn name_only(&self, replicas: &[NodeId]) -> bool {
        let is_replica = |tag: NodeTag| replicas.iter().any(|node| NodeTag::of(*node) == tag);
        self.iter().all(|held| {
            let read = &held.stamp.read;
            *read != Frontier::GONE && read.changes.iter().all(|(tag, _)| is_replica(*tag))
        })
    }

    fn named(&self, node: NodeId) -> impl Iterator<Item = StoreChange> {
        self.iter()
            .filter_map(move |held| held.stamp.read.change_at(node))
    }
}
