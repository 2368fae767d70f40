//! Requests between nodes.
//!
//! ```text
//! caller ─ request ─▶ Carry ═ link ═▶ Serve of the same subsystem at the peer
//!                        ◀─ answer ──
//! ```
//!
//! One test suite checks these guarantees for every implementation:
//! - A request ends in exactly one way: an answer, a refusal, *not sent*, or *outcome unknown*.
//! - *Not sent* is certain: the peer never sees the request. A request with an unknown outcome must not be repeated
//!   blindly.
//! - A link that goes down ends its requests at once.
//! - Nothing from an old link is processed once a newer one is up.
//! - Every queue is bounded in messages and bytes, and refuses when it is full.

mod alone;
mod carry;
mod condition;
mod connection;
mod door;
mod frame;
mod hello;
mod link;
pub mod memory;
mod outbox;
mod peer_addr;
mod pending;
mod roster;
mod round_trip;
mod serve;
pub mod tcp;

pub use alone::Alone;
pub use carry::{Carry, NotSent, OnOutcome, Peers, RequestError, UnknownOutcome};
pub use condition::{Condition, DiskState, Duplicate};
pub use door::{admits_first_bytes, take_bytes_of_a_peer};
pub use hello::{ClusterSecret, Goodbye};
pub use link::{Environment, Link, LinkState};
pub use peer_addr::{NotAPeerAddr, PeerAddr};
pub use serve::{Refusal, Serve, Services, Subsystem};
