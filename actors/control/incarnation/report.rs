use serde::{Deserialize, Serialize};
use troupe_base::limits::STARTS_REMEMBERED_MAX;
use troupe_base::mutation::{Mutation, is_on};
use troupe_transport::Environment;

/// Identifies an incarnation: a period in which a node keeps everything that it stores. Data loss starts a new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct IncarnationId {
    /// Higher than that of any earlier incarnation that peers may know.
    pub number: u64,
    /// Random, because an empty disk reuses a number.
    pub id: u64,
}

/// A node's report of its commits, as it sends it or as a peer recorded it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommitReport {
    /// Its incarnation.
    pub incarnation: IncarnationId,
    /// Its boot number.
    pub boot: u64,
    /// Its stores with their newest durable commits, by lane.
    pub stores: Vec<Environment>,
}

impl CommitReport {
    /// Whether the node that sent this report can still have all of it, given its `later` report and the `starts` that
    /// its disk records.
    pub(super) fn is_continued_by(&self, later: &CommitReport, starts: &[u64]) -> bool {
        let has_commits = !self.contradicts(later.incarnation, &later.stores);
        // A run that the disk does not know may have acknowledged writes, whatever the commit numbers are.
        let is_forgotten =
            starts.len() == STARTS_REMEMBERED_MAX && starts.iter().all(|start| self.boot < *start);
        let has_run = self.incarnation != later.incarnation || is_forgotten || starts.contains(&self.boot);
        (has_commits || is_on(Mutation::LaterCommitIgnored))
            && (has_run || is_on(Mutation::RunOfACopyIgnored))
    }

    /// Whether a node that sent this report has lost data, given that it has `incarnation` and `stores` now.
    pub(super) fn contradicts(&self, incarnation: IncarnationId, stores: &[Environment]) -> bool {
        if self.incarnation != incarnation {
            return self.incarnation.number >= incarnation.number;
        }
        self.stores.iter().any(|heard| {
            stores.iter().find(|own| own.id == heard.id).is_none_or(|own| own.sequence < heard.sequence)
        })
    }
}
