//! The progress events and the final report of a copy.

use std::collections::BTreeMap;
use std::fmt;

use crate::decision::{Difference, Side};
use crate::limits::{EXAMPLES_MAX, KEY_CHARS_MAX};

/// A progress event, passed to the caller's callback while a copy runs.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// The number of items compared so far in the current walk (pass over both buckets).
    Compared(u64),
    /// The copy found an item that it leaves different between the source and the target. The same
    /// item is reported again in every walk.
    Found(&'a Finding),
}

/// An item that the copy leaves different between the source and the target, or a partition that
/// cannot be read.
#[derive(Clone, Debug)]
pub struct Finding {
    pub(crate) pk: String,
    pub(crate) sk: Option<String>,
    pub difference: Difference,
    pub(crate) reason: Option<String>,
}

/// The result of a copy or of a dry run. `copied` and `deleted` are totals over all walks (passes
/// over both buckets). The other fields describe only the last walk.
#[derive(Debug, Default)]
pub struct Report {
    /// The number of items written to the target, including deletions. In a dry run, the number
    /// that would be written.
    pub copied: u64,
    /// How many of the `copied` items were deletions of an item that had a value at the target.
    pub deleted: u64,
    /// The number of items that the last walk (pass over both buckets) still had to write. After a
    /// copy, a value above 0 means that the source is still changing.
    pub rest: u64,
    /// The number of items that were already equal in both buckets.
    pub equal: u64,
    /// The number of items that still differ between the buckets, for each kind of difference.
    pub differences: BTreeMap<Difference, u64>,
    /// The first few differing items of each kind of difference.
    pub examples: Vec<Finding>,
}

impl Report {
    /// Returns one line of text for each kind of difference found, with the number of items and
    /// what the user can do about them.
    pub fn advice(&self) -> impl Iterator<Item = String> {
        self.differences.iter().map(|(kind, count)| {
            let (what, next_step) = kind.words();
            format!("{count} {what}: {next_step}")
        })
    }

    /// The number of items that the last walk compared.
    pub fn compared(&self) -> u64 {
        self.equal + self.rest + self.differences.values().sum::<u64>()
    }

    pub(crate) fn add(&mut self, finding: Finding) {
        let count = self.differences.entry(finding.difference).or_default();
        *count += 1;
        if *count <= EXAMPLES_MAX {
            self.examples.push(finding);
        }
    }
}

impl Difference {
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Newer => ("written only at the target", "kept"),
            Self::Conflict => (
                "written on both sides",
                "kept; write the correct value to both sides, or pass --overwrite to use the \
                 source's value for all items",
            ),
            Self::GoneFromTarget => (
                "gone from the target since an earlier copy",
                "if the items were lost at the target and not deleted on purpose, pass \
                 --add-missing",
            ),
            Self::GoneFromSource => (
                "gone from the source",
                "pass --delete to delete them at the target too",
            ),
            Self::RolledBack(Side::Source) => (
                "rolled back at the source",
                "kept; the source may have been restored from a backup, and --overwrite copies \
                 its older state",
            ),
            Self::RolledBack(Side::Target) => (
                "rolled back at the target",
                "if the target was restored from a backup, pass --overwrite to copy the newer \
                 values again",
            ),
            Self::Refused(Side::Source) => (
                "refused by the source",
                "such a partition is copied only up to the error",
            ),
            Self::Refused(Side::Target) => (
                "refused by the target",
                "change the named setting, or change the item at the source",
            ),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = |key: &str| match key.char_indices().nth(KEY_CHARS_MAX) {
            Some((end, _)) => format!("{:?}…", &key[..end]),
            None => format!("{key:?}"),
        };
        match &self.sk {
            Some(sk) => write!(f, "item {} / {}", short(&self.pk), short(sk))?,
            None => write!(f, "partition {}", short(&self.pk))?,
        }
        write!(f, ": {}", self.difference.words().0)?;
        self.reason
            .iter()
            .try_for_each(|reason| write!(f, ": {reason}"))
    }
}
