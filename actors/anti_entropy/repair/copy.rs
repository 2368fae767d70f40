//! The bulk copy at the start of a repair: segments that are empty or almost empty on the local
//! replica are copied from the peer instead of being compared item by item.
//!
//! A copy only merges item states, which is safe at any time, and does not advance the shard clock.
//! Afterwards the repair compares the segment digests again and handles the remaining differences:
//! writes that arrived in the meantime, and items that the local replica knows to be deleted.

use crate::message::{ComparisonSide, CopiedPage};
use crate::replica::Span;
use troupe_base::ids::ShardIndex;
use troupe_store::segments::Segment;

/// Selects which of the differing segments a repair copies in bulk from the peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Copying {
    Nothing,
    /// Copy only the segments that are empty on the local replica.
    Empty,
    All,
}

impl Copying {
    /// Chooses the segments to copy from the two replicas' summaries. Returns `All` if the local
    /// replica is out of sync and has fewer than half as many items as the peer, and `Empty`
    /// otherwise.
    ///
    /// `Empty` is not enough for a replica that is being filled: it also receives client writes, so
    /// few of its segments stay empty until they are repaired. While the replica lacks more than
    /// half of the items, most of the copied data is new to it.
    pub(super) fn between(own: &ComparisonSide, theirs: &ComparisonSide) -> Copying {
        if !own.is_in_sync && own.items.saturating_mul(2) < theirs.items {
            Copying::All
        } else {
            Copying::Empty
        }
    }

    /// Returns whether a segment is copied in bulk, given its local digest `own` and the peer's
    /// digest `theirs`, which must differ. The digest of an empty segment is zero.
    pub(super) fn includes(self, own: u64, theirs: u64) -> bool {
        debug_assert_ne!(own, theirs, "an equal segment is never copied");
        match self {
            Copying::Nothing => false,
            Copying::Empty => own == 0,
            Copying::All => theirs != 0,
        }
    }
}

/// Returns the parts of the requested spans (`asked`) that remain to be copied after `page`.
/// Returns `None` if the page is invalid: its items are out of order or outside these spans, or it
/// is truncated but empty.
pub(super) fn rest(
    shard: ShardIndex,
    mut asked: Vec<Span>,
    page: &CopiedPage,
) -> Option<Vec<Span>> {
    debug_assert!(
        asked.is_sorted_by(|a, b| a.segment < b.segment),
        "a copy asks for each segment once, in order"
    );

    let mut at = 0;
    for state in &page.states.items {
        let key = state.key();
        let segment = Segment::of(key.partition).index;
        at += asked
            .iter()
            .skip(at)
            .position(|span| span.segment == segment)?;
        let span = asked
            .get_mut(at)
            .filter(|span| span.contains(shard, &key))?;
        span.after = Some(key);
    }

    match page.is_cut {
        true => (!page.states.items.is_empty()).then(|| asked.split_off(at)),
        false => Some(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey};
    use troupe_causality::Context;
    use troupe_shard::{ItemState, States};

    #[test]
    fn a_page_whose_keys_do_not_ascend_is_rejected() {
        let partition = Partition::new(BucketId([7; 32]), PartitionKey::new("pk").unwrap());
        let asked = Span::segment(Segment::of(partition.hash).index);
        let state = |key| ItemState::lacking(partition.clone(), SortKey::new(key).unwrap());
        for (keys, is_accepted) in [(["a", "b"], true), (["b", "a"], false), (["a", "a"], false)] {
            let page = CopiedPage {
                states: States::new(Context::empty(), keys.map(state).to_vec()),
                is_cut: false,
            };
            let rest = rest(partition.shard(), vec![asked.clone()], &page);
            assert_eq!(rest.is_some(), is_accepted, "{keys:?}");
        }
    }
}
