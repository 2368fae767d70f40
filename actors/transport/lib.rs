//! Requests between nodes.
//!
//! ```text
//! caller ─ request ─▶ Transport ═ link ═▶ PeerService of the same subsystem at the peer
//!                            ◀─ answer ──
//! ```
//!
//! One test suite checks these guarantees for every implementation:
//! - A request ends in exactly one way: an answer, a refusal, *not sent*, or *outcome unknown*.
//! - *Not sent* is certain: the peer never sees the request. A request with an unknown outcome must
//!   not be repeated blindly.
//! - A link that goes down ends its requests at once.
//! - Nothing from an old link is processed once a newer one is up.
//! - Every queue is bounded in messages and bytes, and refuses when it is full.

pub mod connection;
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

pub use hello::{ConnectionSide, Goodbye, Hello, HelloCheck, RpcSecret, VersionMismatch};
pub use interface::{
    NotSent, OnResult, Peers, RequestError, Transport, UnknownResult, wait_for_peers,
};
pub use link::{DiskState, Duplicate, Environment, Link, LinkState, LinkTimeouts, NodeCondition};
pub use ping_counts::PingCount;
pub use roster::{AddrSource, KnownAddr};
pub use service::{PeerService, PendingAnswer, Refusal, Services, Subsystem};
pub use tcp::{NotAPeerAddr, PeerAddr};
