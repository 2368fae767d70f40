//! The wire format of a link.
//!
//! ```text
//! frame   length u32 ‖ format version u8 ‖ head ‖ body      length: of what follows it; big-endian
//! head    postcard of [`Head`]
//! body    the rest: of a request, an answer, a tell, or of the piece of a longer message
//!
//! a longer message   (head ‖ body) cut into the bodies of `Piece` frames, the last of which has `is_last`
//! ```

use super::hello::{Goodbye, Hello};
use super::{NodeCondition, Refusal};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::FRAME_BYTES_MAX;
use troupe_base::request_context::RequestOrigin;

/// The size in bytes of a frame's prefix, which contains the length and the format version.
const PREFIX_BYTES: usize = 5;

/// The type and header fields of a frame. The variant order is part of the wire format, so only
/// append variants.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Head {
    /// The first frame that each side sends. Trailing bytes are fields that a newer version added,
    /// and are ignored.
    Hello(Box<Hello>),
    /// The reason why the sender closes the connection. This is the sender's last frame.
    Goodbye(Goodbye),
    /// A request, whose payload is the frame's body. The receiver may work on it for `deadline_ms`.
    /// `origin` identifies the client request on whose behalf it is sent.
    Request {
        id: u64,
        deadline_ms: u32,
        subsystem: u8,
        origin: RequestOrigin,
    },
    /// The response to the request `id`. The payload is the frame's body.
    Answer {
        id: u64,
    },
    Refused {
        id: u64,
        refusal: Refusal,
    },
    /// A one-way message, with a body.
    Tell {
        subsystem: u8,
    },
    /// Requests a pong that echoes `sent_us`, and reports the sender's health. The sender's cluster
    /// id is included in only one ping per link.
    Ping {
        sent_us: u64,
        cluster: Option<ClusterId>,
        condition: NodeCondition,
    },
    /// The reply to a ping. `pings` is the total number of the receiver's pings that the sender's
    /// process has answered, on all links together.
    Pong {
        sent_us: u64,
        pings: u64,
    },
    /// One piece of a message that is too long for a single frame. The piece is the frame's body.
    Piece {
        is_last: bool,
    },
    /// Reports that the sender skipped a frame because it does not know the frame type `kind`.
    NotUnderstood {
        kind: u8,
    },
    /// Reports that the sender abandoned the request `id` at its deadline. The request may be
    /// partly executed.
    Expired {
        id: u64,
    },
    /// Asks for the address at which the receiver sees `node`, a node that advertises no address. A
    /// receiver that does not know the address does not reply.
    AddrWanted {
        node: NodeId,
    },
    /// Reports that the sender has a link to `node` and sees that node at `addr`.
    AddrSeen {
        node: NodeId,
        addr: SocketAddr,
    },
}

/// The number of variants of [`Head`].
const KINDS: u8 = 13;

impl Head {
    fn has_body(&self) -> bool {
        match self {
            Head::Request { .. } | Head::Answer { .. } | Head::Tell { .. } | Head::Piece { .. } => {
                true
            }
            // A later version may append fields to a hello.
            Head::Hello(_) => true,
            Head::Goodbye(_)
            | Head::Refused { .. }
            | Head::Ping { .. }
            | Head::Pong { .. }
            | Head::NotUnderstood { .. }
            | Head::Expired { .. }
            | Head::AddrWanted { .. }
            | Head::AddrSeen { .. } => false,
        }
    }
}

/// The result of decoding the first frame of a buffer.
#[derive(PartialEq, Eq, Debug)]
pub enum Read<'a> {
    /// The buffer does not contain a complete frame yet.
    Incomplete,
    Frame(Frame<'a>),
    /// A frame of a type that only newer versions know. The caller must skip the frame.
    Unknown {
        kind: u8,
        /// The encoded length of the frame, including its prefix.
        bytes: usize,
    },
}

#[derive(PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    pub version: u8,
    pub head: Head,
    pub body: &'a [u8],
    /// The encoded length of the frame, including its prefix.
    pub bytes: usize,
}

/// Why received bytes are not a valid frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame's length field exceeds `FRAME_BYTES_MAX`.
    #[error("a frame of {0} bytes, and at most {FRAME_BYTES_MAX} are allowed")]
    TooLong(usize),
    #[error("a frame that cannot be read")]
    Malformed,
}

/// Decodes the first frame in `bytes`. The body is borrowed from `bytes`, not copied.
pub fn read(bytes: &[u8]) -> Result<Read<'_>, FrameError> {
    let Some((length, rest)) = bytes.split_first_chunk::<4>() else {
        return Ok(Read::Incomplete);
    };
    let length = u32::from_be_bytes(*length) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong(length));
    }
    let Some(payload) = rest.get(..length) else {
        return Ok(Read::Incomplete);
    };

    let (version, message) = payload.split_first().ok_or(FrameError::Malformed)?;

    let bytes = 4 + length;
    match message.first() {
        Some(kind) if *kind >= KINDS => Ok(Read::Unknown { kind: *kind, bytes }),
        _ => {
            let (head, body) = read_message(message)?;
            Ok(Read::Frame(Frame {
                version: *version,
                head,
                body,
                bytes,
            }))
        }
    }
}

/// Decodes a head and its body, from one frame or from reassembled pieces.
pub(crate) fn read_message(message: &[u8]) -> Result<(Head, &[u8]), FrameError> {
    let (head, body) =
        postcard::take_from_bytes::<Head>(message).map_err(|_| FrameError::Malformed)?;
    if !body.is_empty() && !head.has_body() {
        return Err(FrameError::Malformed);
    }
    Ok((head, body))
}

/// Encodes `head` as the first bytes of a message, without a frame prefix.
pub(crate) fn head_bytes(head: &Head) -> Vec<u8> {
    // Encoding a head into memory cannot fail.
    postcard::to_vec(head).unwrap_or_default()
}

/// Appends a frame to `to`.
pub(crate) fn write(to: &mut Vec<u8>, version: u8, head: &Head, body: &[u8]) {
    let start = to.len();
    to.extend_from_slice(&[0; PREFIX_BYTES]);
    if postcard::to_extend(head, to).is_err() {
        // Encoding a head into memory cannot fail.
        return to.truncate(start);
    }
    to.extend_from_slice(body);
    let length = u32::try_from(to.len() - start - 4).unwrap_or(u32::MAX);
    to[start..start + 4].copy_from_slice(&length.to_be_bytes());
    to[start + 4] = version;
}

#[cfg(test)]
mod tests;
