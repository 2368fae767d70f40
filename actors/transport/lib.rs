//! Requests between nodes.
//!
//! ```text
//! caller ─ request ─▶ Transport ═ link ═▶ PeerService of the same subsystem at the peer
//!                            ◀─ answer ──
//! ```
//!
//! One test suite checks these guarantees for every implementation:
//! - A request ends in exactly one way: an answer, a refusal, *not sent*, or *outcome unknown*.
//! - *Not sent* is certain: the peer never sees the request. A request with an unknown outcome must not be repeated
//!   blindly.
//! - A link that goes down ends its requests at once.
//! - Nothing from an old link is processed once a newer one is up.
//! - Every queue is bounded in messages and bytes, and refuses when it is full.

mod answer;
mod condition;
pub mod connection;
pub mod frame;
mod hello;
mod interface;
mod link;
mod outbox;
mod peer_addr;
mod pending;
mod ping_counts;
mod roster;
mod round_trip;
mod service;
pub mod tcp;
mod version;

pub use answer::PendingAnswer;
pub use condition::{DiskState, Duplicate, NodeCondition};
pub use hello::{ConnectionSide, Goodbye, Hello, HelloCheck, RpcSecret};
pub use interface::{NotSent, OnOutcome, Peers, RequestError, Transport, UnknownOutcome};
pub use link::{Environment, Link, LinkState};
pub use peer_addr::{NotAPeerAddr, PeerAddr};
pub use ping_counts::PingCount;
pub use service::{PeerService, Refusal, Services, Subsystem};
pub use version::VersionMismatch;
