//! The messages of data loss detection. They travel in membership's [`Message`](crate::Message).
//!
//! ```text
//! variant varint ‖ its fields, as postcard writes them
//!   0 Query          report ‖ count varint ‖ count × boot varint
//!   1 Reply          0, or 1 ‖ report ‖ lost u8
//!   2 Heartbeat      report
//!   3 Contradiction  report
//! report = incarnation number varint ‖ its id varint ‖ boot varint ‖ store id varint ‖ sequence varint
//! ```
//!
//! The order of the variants is the wire format: only append.

use serde::{Deserialize, Serialize};
use troupe_base::limits::STARTS_REMEMBERED_MAX;
use troupe_transport::Environment;

/// A message between incarnation actors.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// Requests the peer's record of the node.
    Query {
        report: CommitReport,
        /// The latest boots of its disk. Empty while a crash could take the report back, so that it
        /// is not recorded.
        starts: Vec<u64>,
    },
    Reply(QueryReply),
    /// The node's report, once verification has ended. It is sent within a second of each change.
    Heartbeat(CommitReport),
    /// The reply to a heartbeat that contradicts this recorded report.
    Contradiction(CommitReport),
}

/// A peer's record of the querying node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueryReply {
    /// The newest report that the peer has of the node, if any.
    pub heard: Option<CommitReport>,
    /// The peer lost data and has had no report from the node since, so this reply does not count
    /// towards a majority.
    pub is_lost: bool,
}

impl Message {
    /// Whether the message lists no more starts than a node can have.
    pub fn is_within_bounds(&self) -> bool {
        !matches!(self, Message::Query { starts, .. } if starts.len() > STARTS_REMEMBERED_MAX)
    }
}

/// Identifies an incarnation: a period in which a node keeps everything that it stores. Data loss
/// starts a new one.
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
    pub incarnation: IncarnationId,
    pub boot: u64,
    /// Its store with the newest durable commit.
    pub store: Environment,
}

impl CommitReport {
    /// Whether the node that sent this report can still have all of it, given its `later` report
    /// and the `starts` that its disk records.
    pub(super) fn is_continued_by(&self, later: &CommitReport, starts: &[u64]) -> bool {
        let has_commits = !self.contradicts(later.incarnation, later.store);
        // A run that the disk does not know may have acknowledged writes, whatever the commit
        // numbers are.
        let is_forgotten =
            starts.len() == STARTS_REMEMBERED_MAX && starts.iter().all(|start| self.boot < *start);
        let has_run =
            self.incarnation != later.incarnation || is_forgotten || starts.contains(&self.boot);
        has_commits && has_run
    }

    /// Whether a node that sent this report has lost data, given that it has `incarnation` and
    /// `store` now.
    pub(super) fn contradicts(&self, incarnation: IncarnationId, store: Environment) -> bool {
        if self.incarnation != incarnation {
            return self.incarnation.number >= incarnation.number;
        }
        self.store.id != store.id || self.store.sequence > store.sequence
    }
}
