//! One replica's state of one item, as it takes part in a merge.

use crate::causality::{Context, Item};
use crate::mutation::{Mutation, is_on};
use crate::replication::message::{StateAnswer, WireState};

/// A replica's state of an item and the shard clock that the state was stripped by.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaItem {
    /// The state as it is stored; empty if the replica has no row of it.
    pub item: Item<'static>,
    /// The replica's shard clock, read before its state.
    pub clock: Context,
}

impl ReplicaItem {
    /// The join of the states, each filled with its clock; `None` if there is none. No value is copied.
    pub fn merge_all<'r>(states: impl IntoIterator<Item = &'r ReplicaItem>) -> Option<Item<'r>> {
        let filled = states.into_iter().map(|state| filled(state.item.borrowed(), &state.clock));
        filled.reduce(|mut merged, other| {
            merged.merge(&other);
            merged
        })
    }
}

/// What a replica answers of an item, and whether it votes; `None` if it shows no state.
///
/// # Errors
/// It is larger than was asked for: so many bytes.
pub(crate) fn answered(body: &[u8]) -> Result<Option<(ReplicaItem, bool)>, usize> {
    let Ok(answer) = StateAnswer::decode(body) else { return Ok(None) };
    let item = match &answer.item {
        WireState::Larger(bytes) if answer.may_vote => {
            return Err(usize::try_from(*bytes).unwrap_or(usize::MAX));
        }
        WireState::Larger(_) => return Ok(None),
        WireState::Item(item) => item.open().map(Item::into_owned),
        WireState::Missing => Ok(Item::empty()),
    };
    let state = item.ok().zip(answer.clock.open().ok());
    Ok(state.map(|(item, clock)| (ReplicaItem { item, clock }, answer.may_vote)))
}

/// The state with the clock in its context: the form in which it may be merged.
pub(crate) fn filled<'a>(mut item: Item<'a>, clock: &Context) -> Item<'a> {
    if !is_on(Mutation::MergeWithoutTheClock) {
        item.fill(clock);
    }
    item
}
