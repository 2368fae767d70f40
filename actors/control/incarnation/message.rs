//! The messages of data loss detection. They travel in [`membership::Message`](crate::membership::Message).
//!
//! ```text
//! variant varint ‖ its fields, as postcard writes them
//!   0 Query          report
//!   1 Reply          0, or 1 ‖ report ‖ lost u8
//!   2 Heartbeat      report
//!   3 Contradiction  report
//! report = incarnation number varint ‖ its id varint ‖ boot varint ‖ count varint ‖ count × (store id varint ‖ sequence varint)
//! ```
//!
//! The order of the variants is the wire format: only append.

use super::report::CommitReport;
use serde::{Deserialize, Serialize};
use troupe_base::limits::REPORTED_STORES_MAX;

/// A message between incarnation actors.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// Sends the node's report and requests the peer's record of it.
    Query(CommitReport),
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
    /// Whether the message lists no more stores than a node can have.
    pub fn is_within_bounds(&self) -> bool {
        let report = match self {
            Message::Query(report) | Message::Heartbeat(report) | Message::Contradiction(report) => {
                Some(report)
            }
            Message::Reply(answer) => answer.heard.as_ref(),
        };
        report.is_none_or(|report| report.stores.len() <= REPORTED_STORES_MAX)
    }
}
