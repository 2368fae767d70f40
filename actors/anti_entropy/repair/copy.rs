//! The shortcut at the start of a round: segments that are (almost) empty here are copied instead
//! of narrowed down.
//!
//! A copy only merges states, which is safe at any time, and proves nothing. The round compares the
//! segments again afterwards, and repairs what still differs: writes that arrived meanwhile, and
//! items that this replica knows to be dead.

use crate::message::{ComparisonSide, CopiedPage};
use crate::replica::Span;
use troupe_base::ids::ShardIndex;
use troupe_store::segments::Segment;

/// Which of the differing segments a round copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Copying {
    Nothing,
    /// Those that are empty here.
    Empty,
    All,
}

impl Copying {
    /// A replica that is being filled receives clients' writes too, so few of its segments stay
    /// empty until their turn. While it lacks more than half of the shard's items, most of what a
    /// copy sends is new to it.
    pub(super) fn between(own: &ComparisonSide, theirs: &ComparisonSide) -> Copying {
        if !own.is_in_sync && own.items.saturating_mul(2) < theirs.items {
            Copying::All
        } else {
            Copying::Empty
        }
    }

    /// Whether a segment with these two different digests is copied. An empty segment has the
    /// digest zero.
    pub(super) fn includes(self, own: u64, theirs: u64) -> bool {
        debug_assert_ne!(own, theirs, "an equal segment is never copied");
        match self {
            Copying::Nothing => false,
            Copying::Empty => own == 0,
            Copying::All => theirs != 0,
        }
    }
}

/// What is left of `asked` after `page`. Returns `None` if the page is not an ascending part of
/// these spans, or does not advance.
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
