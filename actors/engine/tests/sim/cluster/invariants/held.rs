use super::readable::returned;
use crate::disk::Disk;
use crate::disk::stored_item;
use crate::invariants::{Violation, counters, digests};
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, Oracle};
use troupe_causality::Item;

pub(crate) const EXACT: &str = "a replica holds every value that it took in and that nothing it took in overwrote, and nothing else";

/// Checks an item on a replica's disk.
pub(crate) fn check(oracle: &Oracle, disk: &Disk, at: ItemIndex) -> Result<(), Violation> {
    check_item(
        oracle,
        &disk.held,
        at,
        &stored_item(disk, at.key()).unwrap_or_default(),
    )
}

/// Checks an item that was read from a disk with the histories `held`.
pub(crate) fn check_item(
    oracle: &Oracle,
    held: &Histories,
    at: ItemIndex,
    item: &Item<'_>,
) -> Result<(), Violation> {
    let live = returned(oracle, at, item)?;
    let expected = held.of(at).live();
    if live == expected {
        return Ok(());
    }
    let history = held.of(at);
    let what = format!("{at:?} holds {live:?} where {history:?} leaves {expected:?}: {item:?}");
    Err(Violation {
        invariant: EXACT,
        what,
    })
}

/// Checks a replica's index.
pub(crate) fn check_index(oracle: &Oracle, disk: &Disk) -> Result<(), Violation> {
    match disk.store.snapshot() {
        Ok(snapshot) => counters::check(oracle, &disk.held, &snapshot)?,
        Err(error) => {
            return Err(Violation {
                invariant: EXACT,
                what: error.to_string(),
            });
        }
    }
    digests::check(&*disk.store)
}
