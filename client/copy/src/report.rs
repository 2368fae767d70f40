//! What a copy tells its user.

use std::collections::BTreeMap;
use std::fmt;

use crate::decision::{Difference, Side};
use crate::limits::{EXAMPLES_MAX, KEY_CHARS_MAX};

/// An event of a running copy.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// This many items were compared in the present walk.
    Compared(u64),
    /// An item stays different. Each walk finds it again.
    Found(&'a Finding),
}

/// An item that stays different, or a partition that cannot be read.
#[derive(Clone, Debug)]
pub struct Finding {
    pub(crate) pk: String,
    pub(crate) sk: Option<String>,
    pub difference: Difference,
    pub(crate) reason: Option<String>,
}

/// The result of a copy or of a plan. Except for `copied` and `deleted`, it describes the last
/// walk.
#[derive(Debug, Default)]
pub struct Report {
    /// Items that were written, or in a plan would be.
    pub copied: u64,
    /// Those of them that deleted an item of the target.
    pub deleted: u64,
    /// Items that the last walk still had to write. Unless it is 0, the source still changes.
    pub rest: u64,
    /// Items that were equal already.
    pub equal: u64,
    /// The number of items that stay different, by kind.
    pub differences: BTreeMap<Difference, u64>,
    /// The first few of each kind.
    pub examples: Vec<Finding>,
}

impl Report {
    /// A line for each kind of difference, with its count and the next step.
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
                "kept; write the right value to both, or let the source win everywhere with --overwrite",
            ),
            Self::GoneFromTarget => (
                "gone from the target since an earlier copy",
                "if that was no delete but an emptied target, give --add-missing",
            ),
            Self::GoneFromSource => ("gone from the source", "--delete deletes at the target too"),
            Self::RolledBack(Side::Source) => (
                "set back at the source",
                "kept; was the source restored? --overwrite copies its older state",
            ),
            Self::RolledBack(Side::Target) => (
                "set back at the target",
                "if it was restored, it lacks later copies; --overwrite repeats them",
            ),
            Self::Refused(Side::Source) => (
                "refused by the source",
                "such a partition is copied only up to the error",
            ),
            Self::Refused(Side::Target) => (
                "refused by the target",
                "change the named setting, or the item at the source",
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
