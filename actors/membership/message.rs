//! Membership messages: the body of [`Subsystem::Membership`](troupe_transport::Subsystem).
//!
//! ```text
//! variant varint ‖ its fields, as postcard writes them
//!   0 Gossip   wall_ms varint u64 ‖ untrusted_ms varint i64 ‖ monotonic_ms varint u64
//!              ‖ length varint ‖ packet of foca
//!   1 About    length varint ‖ version ‖ length varint ‖ host name
//!   2 Incarnation   a message of `incarnation`
//! ```
//!
//! A foca packet is a header (sender, its SWIM incarnation, receiver, kind) followed by member
//! updates: their count (u16 BE), then each member with its SWIM incarnation and state. The variant
//! order is the wire format: append only.

use super::identity::About;
use crate::incarnation;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use troupe_base::cluster_time::ClockReport;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Message {
    /// A packet of the membership protocol.
    Gossip {
        /// The sender's wall clock when it was sent, in milliseconds since the Unix epoch.
        wall_ms: u64,
        /// How far `wall_ms` is ahead of the time that the sender is certain has passed. Zero if
        /// the sender trusts its clock.
        untrusted_ms: i64,
        /// The sender's monotonic clock, which lets the receiver detect that the receiver's own
        /// machine was paused.
        monotonic_ms: u64,
        /// The packet from foca. Empty in the first message on a link, which only carries the clock
        /// report.
        #[serde(with = "serde_bytes")]
        packet: Vec<u8>,
    },
    /// The sender's build version and host name, sent once per link.
    About(About),
    /// A message of the protocol that detects data loss.
    Incarnation(incarnation::Message),
}

/// The error for a membership message that cannot be decoded. The sender runs a newer version, or
/// is not a Troupe node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot decode a membership message")]
pub struct MembershipDecodeError;

impl Message {
    pub(crate) fn gossip(clock: ClockReport, packet: Vec<u8>) -> Message {
        Message::Gossip {
            wall_ms: clock.wall.0,
            untrusted_ms: clock.untrusted_ms,
            monotonic_ms: clock.monotonic_ms,
            packet,
        }
    }

    /// Encodes the message as the body of a transport message.
    pub fn encode(&self) -> Bytes {
        postcard::to_vec(self)
            .expect("sequences know their lengths, and a vector grows")
            .into()
    }

    /// Decodes the body of a transport message. Fails if the body is malformed, has trailing bytes,
    /// or exceeds a size limit.
    pub fn decode(body: &[u8]) -> Result<Message, MembershipDecodeError> {
        match postcard::take_from_bytes(body) {
            Ok((Message::About(about), _)) if !about.is_short() => Err(MembershipDecodeError),
            Ok((Message::Incarnation(message), _)) if !message.is_within_bounds() => {
                Err(MembershipDecodeError)
            }
            Ok((message, [])) => Ok(message),
            Ok(_) | Err(_) => Err(MembershipDecodeError),
        }
    }
}
