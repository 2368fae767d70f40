//! The format version: one number for everything that a cluster stores and sends.
//!
//! | version | first release | what it means |
//! |---|---|---|
//! | 1 to 11 | none | Development builds. No release reads them. |
//! | 12 | 0.1.0 | The first formats of frames, messages, the store, its checksums and journal, control rows, tokens and backups. |
//!
//! A change is a method of [`FormatVersion`], which the code asks before it writes the new form.
//! `docs/design/upgrades.md` explains how a cluster's version rises, and how to add one.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The versions that this program reads and writes: the last of the table, and the one before it if
/// that was released.
pub const SUPPORTED: FormatRange = FormatRange {
    oldest: FormatVersion::FIRST,
    newest: FormatVersion::FIRST,
};

/// A row of the table above.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FormatVersion(pub u8);

impl FormatVersion {
    /// The version of the first release.
    pub const FIRST: FormatVersion = FormatVersion(12);
}

impl fmt::Display for FormatVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The versions that a program supports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FormatRange {
    /// The first of them.
    pub oldest: FormatVersion,
    /// The last of them.
    pub newest: FormatVersion,
}

impl FormatRange {
    /// Whether the program supports `version`.
    pub fn contains(self, version: FormatVersion) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// The range of the program that adds the next version.
    #[must_use]
    pub const fn next(self) -> FormatRange {
        FormatRange {
            oldest: self.newest,
            newest: FormatVersion(self.newest.0 + 1),
        }
    }
}

impl fmt::Display for FormatRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FormatRange { oldest, newest } = self;
        if oldest == newest {
            write!(f, "{newest}")
        } else {
            write!(f, "{oldest} to {newest}")
        }
    }
}
