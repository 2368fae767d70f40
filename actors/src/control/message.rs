//! What control planes send each other. One way and lossy: whatever is lost is made good by the next exchange.
//!
//! ```text
//! cluster (option of 32 bytes) ‖ decided ‖ digest of decreed rows ‖ wall clock ‖ ControlMessage      all as postcard
//! ```

use super::decree::{Decree, DecreeMessage};
use super::rows::Row;
use crate::ids::ClusterId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A message with what every receiver looks at first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's cluster, once it has one. Nodes of another one do not listen.
    pub cluster: Option<ClusterId>,
    /// The sender holds everything that decrees up to this number wrote.
    pub decided: u64,
    /// XOR over the hashes of all its rows that decrees write.
    pub decreed: u64,
    /// The sender's wall clock, milliseconds since 1970.
    pub wall_ms: u64,
    /// The message itself.
    pub message: ControlMessage,
}

/// What control planes tell each other.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlMessage {
    /// Rows to merge, durable at the sender.
    Rows {
        /// They have just become durable, and everybody is told. Otherwise they answer an exchange, and the receiver compares again once
        /// it holds them. If each node did that to each word of every other one, most of it would be outdated on its arrival.
        is_news: bool,
        /// As they are persisted.
        rows: Vec<Row>,
    },
    /// A decree that was chosen.
    Decided {
        /// To be answered by [`ControlMessage::Held`] once the receiver goes by it, if somebody waits for that.
        change: Option<u64>,
        /// The decree.
        decree: Decree,
    },
    /// The decree of this change is durable here.
    Held {
        /// As the sender counts its changes.
        change: u64,
    },
    /// A digest over all rows of the sender: begins an exchange.
    Summary {
        /// XOR over the rows' hashes.
        digest: u64,
        /// The sender's uptime, which comes back with the answer: a node that hung reads answers that are older than the hang.
        asked_ms: u64,
        /// `false`: the sender may have lost rows that it once confirmed. Who has the same rows is no nearer to a majority by that.
        remembers: bool,
    },
    /// The receiver of a summary has the same rows.
    Same {
        /// What the summary said.
        asked_ms: u64,
        /// As in the summary.
        remembers: bool,
    },
    /// The receiver of a summary has other rows: their digests by bucket.
    Buckets {
        /// One per bucket; a list of another length is ignored.
        digests: Vec<u64>,
    },
    /// Asks for the rows of these buckets.
    Wanted {
        /// Bucket numbers.
        buckets: Vec<u8>,
    },
    /// About the next decree.
    Decree(DecreeMessage),
    /// Asks for the layout, which is public. Takes the place of a summary if either node has no role.
    LayoutWanted {
        /// The newest version that the sender holds.
        after: u64,
    },
}

impl ControlMessage {
    /// The decree that the message carries.
    pub(super) fn decree(&self) -> Option<&Decree> {
        match self {
            ControlMessage::Decided { decree, .. } => Some(decree),
            ControlMessage::Decree(DecreeMessage::Accept { decree, .. }) => Some(decree),
            ControlMessage::Decree(DecreeMessage::Promise { accepted, .. }) => {
                Some(&accepted.as_ref()?.decree)
            }
            _ => None,
        }
    }
}

impl Envelope {
    /// The bytes that are sent.
    pub fn encode(&self) -> Bytes {
        postcard::to_allocvec(self).expect("sequences know their lengths, and a vector grows").into()
    }

    /// Reads [`Envelope::encode`]. `None` for anything else.
    pub fn decode(bytes: &[u8]) -> Option<Envelope> {
        match postcard::take_from_bytes(bytes) {
            Ok((envelope, [])) => Some(envelope),
            Ok(_) | Err(_) => None,
        }
    }
}
