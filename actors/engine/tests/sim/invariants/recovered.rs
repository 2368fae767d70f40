use super::Violation;
use crate::ledger::{Entry, Ledger};
use troupe_store::journal::JournalError;

pub(crate) const OPENED: &str = "a store can be opened after any crash";
pub(crate) const KEPT: &str =
    "every group that was durable is there after a crash, and none that never was";

/// Checks the last group that a store recovered.
pub(crate) fn check(ledger: &Ledger, group: u64) -> Result<&Entry, Violation> {
    ledger.after(group).ok_or_else(|| {
        let what = format!(
            "{group} groups are there, of which {} must be",
            ledger.promised()
        );
        Violation {
            invariant: KEPT,
            what,
        }
    })
}

/// A store could not be opened.
pub(crate) fn refused(error: &JournalError) -> Violation {
    Violation {
        invariant: OPENED,
        what: error.to_string(),
    }
}
