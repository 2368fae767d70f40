use super::{Violation, counters};
use crate::cluster::invariants::held;
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, Oracle};
use troupe_store::Snapshot;

pub(crate) const MOMENT: &str = "a snapshot is of one moment, whatever happens while it is taken";

/// Checks a snapshot that was taken during a commit and a checkpoint.
pub(crate) fn check(
    oracle: &Oracle,
    before: &Histories,
    after: &Histories,
    snapshot: &impl Snapshot,
) -> Result<(), Violation> {
    let Err(newer) = is_of(oracle, after, snapshot) else {
        return Ok(());
    };
    is_of(oracle, before, snapshot).map_err(|older| {
        let what = format!(
            "not of before: {}; not of afterwards: {}",
            older.what, newer.what
        );
        Violation {
            invariant: MOMENT,
            what,
        }
    })
}

fn is_of(oracle: &Oracle, moment: &Histories, snapshot: &impl Snapshot) -> Result<(), Violation> {
    for at in ItemIndex::all() {
        let item = snapshot.item(at.key());
        let item = item.map_err(|error| Violation {
            invariant: MOMENT,
            what: error.to_string(),
        })?;
        held::check_item(oracle, moment, at, &item.unwrap_or_default())?;
    }
    counters::check(oracle, moment, snapshot)
}
