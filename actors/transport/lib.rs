//! Authenticated requests between the nodes of a cluster.
//!
//! Each pair of nodes has two connections, called *links* (see [`Link`]).
//!
//! ```text
//! caller ─ request ─▶ Transport ═ link ═▶ PeerService of the same subsystem at the peer
//!                            ◀─ answer ──
//! ```
//!
//! One test suite checks these guarantees for every implementation:
//! - A request ends in exactly one way: a response, a rejection, *not sent*, or *outcome unknown*.
//! - *Not sent* is certain: the peer never sees the request. A request with an unknown outcome must
//!   not be retried blindly.
//! - When a link goes down, its pending requests fail immediately.
//! - No message from an old link is processed once a newer link to the same peer is up.
//! - Every queue is bounded in messages and bytes, and rejects new messages when it is full.

pub mod connection;
pub mod crypto;
pub mod frame;
mod hello;
mod interface;
mod link;
mod outbox;
mod ping_counts;
mod platform;
mod roster;
mod service;
pub mod tcp;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/transport.md")]
    pub mod transport {}
}

pub use hello::{ConnectionSide, Goodbye, Hello, HelloCheck, RpcSecret, VersionMismatch};
pub use interface::{
    NotSent, OnResult, Peers, RequestError, Transport, UnknownResult, wait_for_peers,
};
pub use link::{DiskState, Duplicate, Environment, Link, LinkState, LinkTimeouts, NodeCondition};
pub use ping_counts::PingCount;
pub use roster::{AddrSource, KnownAddr};
pub use service::{PeerService, PendingAnswer, Refusal, Services, Subsystem};
pub use tcp::{NotAPeerAddr, PeerAddr};
