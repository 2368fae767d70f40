//! The invariants that concern one disk or one answer, one property per file.

pub(crate) mod control;
pub(crate) mod counters;
pub(crate) mod digests;
pub(crate) mod dots;
pub(crate) mod pages;
pub(crate) mod polls;
pub(crate) mod ranges;
pub(crate) mod recovered;
pub(crate) mod refused;
pub(crate) mod rest;
pub(crate) mod snapshots;
pub(crate) mod tokens;

/// An invariant was broken.
#[derive(Debug)]
pub(crate) struct Violation {
    /// The invariant, as a sentence.
    pub(crate) invariant: &'static str,
    /// The details of the violation.
    pub(crate) what: String,
}

/// `Err` unless `holds`.
pub(crate) fn require(
    invariant: &'static str,
    holds: bool,
    what: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds {
        Ok(())
    } else {
        Err(Violation {
            invariant,
            what: what(),
        })
    }
}
