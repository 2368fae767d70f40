use super::{Violation, require};
use crate::keyspace::ItemIndex;
use crate::oracle::{Oracle, Writes};

pub(crate) const FINAL: &str = "the follower of a range received the final state of every key";

/// How many consecutive answers of a range poll may repeat an item without a commit in between. A
/// snapshot may be ahead of the marker that was taken before it.
const REPEATS_MAX: u32 = 2;

/// Checks the copy of a follower that still waits when the run is at rest.
pub(crate) fn check_view(
    oracle: &Oracle,
    item: ItemIndex,
    view: &Writes,
    live: &Writes,
) -> Result<(), Violation> {
    // Tombstones are collected, and a restored disk may hold them again.
    let is_gone = oracle.are_deletions(view) && oracle.are_deletions(live);
    require(FINAL, view == live || is_gone, || {
        format!("{item:?}: last received {view:?}, is {live:?}")
    })
}

pub(crate) fn check_repeats(repeats: u32) -> Result<(), Violation> {
    require(
        "no change is repeated for ever",
        repeats <= REPEATS_MAX,
        || format!("the {repeats}th answer with nothing new in it"),
    )
}
