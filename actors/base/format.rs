//! The format version: a single version number for all of a cluster's on-disk and wire formats.
//!
//! | version | release | what it means |
//! |---|---|---|
//! | 11 | commit 16fa0415 | A store without page checksums. It is migrated to version 13 when it is opened. |
//! | 12 | 0.1.0 | The oldest formats of frames, messages, the store, its checksums and journal, control rows, tokens and backups that this build writes. |
//! | 13 | 0.2.0 | The formats that are checked against [`FormatVersion::V0_2`]. |
//!
//! Each format change gets a method on [`FormatVersion`], which the code checks before it writes
//! the new format. `actors/control/design/upgrades.md` explains how a cluster's version is raised, and how to
//! add a version.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The format versions that this build can read and write: the newest version in the module's
/// table, and the previous version if that was released.
pub const SUPPORTED: FormatRange = FormatRange {
    oldest: FormatVersion::FIRST,
    newest: FormatVersion::V0_2,
};

/// A function that returns the cluster's active format version, which messages may use.
pub type ActiveFormat = Arc<dyn Fn() -> FormatVersion + Send + Sync>;

/// A version of the on-disk and wire formats. The module documentation lists all versions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FormatVersion(pub u8);

impl FormatVersion {
    /// The format version of the first release.
    pub const FIRST: FormatVersion = FormatVersion(12);

    /// The format version of release 0.2.
    pub const V0_2: FormatVersion = FormatVersion(13);
}

impl fmt::Display for FormatVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The inclusive range of format versions that a build supports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FormatRange {
    /// The oldest supported format version.
    pub oldest: FormatVersion,
    /// The newest supported format version.
    pub newest: FormatVersion,
}

impl FormatRange {
    /// Returns whether `version` is within this range.
    pub fn contains(self, version: FormatVersion) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }

    /// Returns the range that a build would support after adding one format version: from the
    /// current newest version to its successor.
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
