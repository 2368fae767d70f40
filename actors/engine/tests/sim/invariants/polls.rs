use super::{Violation, require};
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, Writes};

pub(crate) const CURRENT: &str = "no poll answers 304 while acknowledged newer data exists";
pub(crate) const AWAKE: &str = "no poll sleeps while newer data exists";

/// Checks a poll that times out. It must not have missed writes that were acknowledged before its
/// last read began.
pub(crate) fn check_not_modified(item: ItemIndex, unseen: &Writes) -> Result<(), Violation> {
    require(CURRENT, unseen.is_empty(), || {
        format!("{item:?}: {unseen:?}")
    })
}

/// Checks a poll of one item that still waits when the run is at rest.
pub(crate) fn check_asleep(
    held: &Histories,
    item: ItemIndex,
    seen: &Writes,
) -> Result<(), Violation> {
    let unseen = held.of(item).live().without(seen);
    require(AWAKE, unseen.is_empty(), || format!("{item:?}: {unseen:?}"))
}

/// Checks the answer to a poll whose token covers `seen`.
pub(crate) fn check_answer(item: ItemIndex, live: &Writes, seen: &Writes) -> Result<(), Violation> {
    require(
        "a poll is answered with a change",
        !live.is_subset(seen),
        || format!("{item:?}: {live:?}"),
    )
}
