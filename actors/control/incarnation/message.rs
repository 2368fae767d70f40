//! The messages of data loss detection. They travel in [`membership::Message`](crate::membership::Message).
//!
//! ```text
//! variant varint ‖ its fields, as postcard writes them
//!   0 Query          report ‖ count varint ‖ count × boot varint
//!   1 Reply          0, or 1 ‖ report ‖ lost u8
//!   2 Heartbeat      report
//!   3 Contradiction  report
//! report = incarnation number varint ‖ its id varint ‖ boot varint ‖ count varint ‖ count × (store id varint ‖ sequence varint)
//! ```
//!
//! The order of the variants is the wire format: only append.

use super::report::CommitReport;
use serde::{Deserialize, Serialize};
use troupe_base::limits::{REPORTED_STORES_MAX, STARTS_REMEMBERED_MAX};

/// A message between incarnation actors.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// Requests the peer's record of the node.
    Query {
        /// The node's report.
        report: CommitReport,
        /// The latest boots of its disk. Empty while a crash could take the report back, so that it is not recorded.
        starts: Vec<u64>,
    },
    /// The reply to a query.
    Reply(QueryReply),
    /// The node's report, sent every second once verification has ended.
    Heartbeat(CommitReport),
    /// The reply to a heartbeat that contradicts this recorded report.
    Contradiction(CommitReport),
}

/// A peer's record of the querying node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueryReply {
    /// The newest report that the peer has of the node, if any.
    pub heard: Option<CommitReport>,
    /// The peer lost data and has had no report from the node since, so this reply does not count towards a majority.
    pub is_lost: bool,
}

impl Message {
    /// Whether the message lists no more stores and starts than a node can have.
    pub fn is_within_bounds(&self) -> bool {
        let report = match self {
            Message::Query { starts, .. } if starts.len() > STARTS_REMEMBERED_MAX => return false,
            Message::Query { report, .. } | Message::Heartbeat(report) | Message::Contradiction(report) => {
                Some(report)
            }
            Message::Reply(answer) => answer.heard.as_ref(),
        };
        report.is_none_or(|report| report.stores.len() <= REPORTED_STORES_MAX)
    }
}
