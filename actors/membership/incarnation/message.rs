//! The messages of data loss detection. They are carried in membership's
//! [`Message`](crate::Message).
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
//! The order of the variants is part of the wire format, so add new variants only at the end.

use serde::{Deserialize, Serialize};
use troupe_base::limits::STARTS_REMEMBERED_MAX;
use troupe_transport::Environment;

/// A message of the protocol by which nodes detect data loss.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// Asks the receiver for the last commit report that it has recorded from the sender.
    Query {
        report: CommitReport,
        /// The most recent boot numbers recorded on the sender's disk. Empty while the sender's
        /// state is not durable yet, so that the receiver does not record a report that a crash
        /// could undo.
        starts: Vec<u64>,
    },
    Reply(QueryReply),
    /// The sender's current commit report. Once verification has ended, it is sent within a second
    /// of each change.
    Heartbeat(CommitReport),
    /// The response to a heartbeat that indicates data loss. It contains the previously recorded
    /// report that the heartbeat contradicts.
    Contradiction(CommitReport),
}

/// The response to a `Query`: what the responding peer has recorded about the querying node's
/// commits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueryReply {
    /// The newest commit report that the peer has recorded from the querying node, if any.
    pub heard: Option<CommitReport>,
    /// Whether the peer has lost data itself, and has received no report from the querying node
    /// since. Such a reply does not count towards a majority.
    pub is_lost: bool,
}

impl Message {
    /// Returns `false` for a `Query` that lists more than `STARTS_REMEMBERED_MAX` starts, and
    /// `true` for any other message.
    pub fn is_within_bounds(&self) -> bool {
        !matches!(self, Message::Query { starts, .. } if starts.len() > STARTS_REMEMBERED_MAX)
    }
}

/// Identifies an incarnation: a period during which a node has lost none of its data. Data loss
/// starts a new incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct IncarnationId {
    /// The incarnation number, which is higher than the number of any earlier incarnation that
    /// peers may know.
    pub number: u64,
    /// A random id, which distinguishes incarnations when a node with an empty disk reuses a
    /// number.
    pub id: u64,
}

/// A node's report of its incarnation, boot number and newest commit. Peers record the report, so
/// that they can later detect that the node has lost data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommitReport {
    pub incarnation: IncarnationId,
    pub boot: u64,
    /// The id of the node's store and the number of its newest durable commit.
    pub store: Environment,
}

impl CommitReport {
    /// Returns whether a node's `later` report is consistent with this earlier report, meaning that
    /// there is no evidence of undetected data loss. `starts` are the boot numbers recorded on the
    /// node's disk.
    pub(super) fn is_continued_by(&self, later: &CommitReport, starts: &[u64]) -> bool {
        let has_commits = !self.contradicts(later.incarnation, later.store);
        // If the disk has no record of the run that sent this report, that run may have
        // acknowledged writes that are now missing, regardless of the commit numbers.
        let is_forgotten =
            starts.len() == STARTS_REMEMBERED_MAX && starts.iter().all(|start| self.boot < *start);
        let has_run =
            self.incarnation != later.incarnation || is_forgotten || starts.contains(&self.boot);
        has_commits && has_run
    }

    /// Returns whether this earlier report proves that its sender has lost data, given that the
    /// sender now has `incarnation` and `store`. A higher incarnation number is no contradiction,
    /// because that loss has already been detected.
    pub(super) fn contradicts(&self, incarnation: IncarnationId, store: Environment) -> bool {
        if self.incarnation != incarnation {
            return self.incarnation.number >= incarnation.number;
        }
        self.store.id != store.id || self.store.sequence > store.sequence
    }
}
