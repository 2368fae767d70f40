//! The format version that a cluster uses, and the one that it is being raised to.

use super::merge::Merge;
use serde::{Deserialize, Serialize};
use troupe_base::format::{FormatRange, FormatVersion};
use troupe_base::mutation::{Mutation, is_on};

/// A cluster's format version. Both fields only rise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterFormat {
    /// The version of everything that another node may read: messages, control rows, tokens and backups.
    pub active: FormatVersion,
    /// The version that was finalised. It is above `active` until every node with a role has raised its store.
    pub target: FormatVersion,
}

impl Default for ClusterFormat {
    fn default() -> ClusterFormat {
        ClusterFormat { active: FormatVersion::FIRST, target: FormatVersion::FIRST }
    }
}

impl Merge for ClusterFormat {
    fn merge_with(&mut self, other: &ClusterFormat) {
        self.active = self.active.max(other.active);
        self.target = self.target.max(other.target);
    }
}

impl ClusterFormat {
    /// The format of a new cluster. It reaches the newest version like any other, because its founders' programs may differ.
    pub(super) fn founded_by(program: FormatRange) -> ClusterFormat {
        ClusterFormat { active: program.oldest, target: program.newest }
    }

    /// The format that `program` works with. A node that lacks the cluster's row writes the oldest version that it can.
    pub(super) fn seen_by(mut self, program: FormatRange) -> ClusterFormat {
        self.merge_with(&ClusterFormat { active: program.oldest, target: program.oldest });
        self
    }

    /// The version to which `program` raises its store.
    pub(super) fn of_store(self, program: FormatRange) -> FormatVersion {
        if is_on(Mutation::StoreRaisedByTheProgram) {
            return program.newest;
        }
        self.target.clamp(program.oldest, program.newest)
    }

    /// The merged value if `other` changes this one, and otherwise the default, which has no row.
    pub(super) fn gain(self, mut other: ClusterFormat) -> ClusterFormat {
        other.merge_with(&self);
        if other == self { ClusterFormat::default() } else { other }
    }
}
