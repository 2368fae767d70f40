//! Cluster membership: tracks which nodes are up, as seen by this node.
//!
//! Each node regularly pings a random peer. A node that does not respond is first suspected, and is
//! declared down if it does not refute the suspicion in time. State changes are piggybacked on the
//! pings. The protocol is SWIM (Das, Gupta, Motivala: "SWIM: Scalable weakly-consistent
//! infection-style process group membership protocol", DSN 2002), as implemented by the crate
//! `foca`.
//!
//! ```text
//! link up, packet, time ──▶ MembershipCore ──▶ Tell ──▶ transport
//!                                └──▶ Changed(Members) ──▶ `status`, the calls that ask all nodes
//! ```
//!
//! Invariants:
//!
//! * **Membership is informational.** It moves no data, and does not decide which replicas a
//!   request is sent to. The router uses the state of its own connections for that.
//! * **A node that was declared down rejoins by itself.** Its identity contains a generation, which
//!   the node increases when it learns that it was declared down. Each start also begins with a
//!   higher generation.
//! * **The core is deterministic.** Time, randomness and packets are passed in, and the same inputs
//!   give the same effects.
//!
//! A second actor, [`incarnation`], detects whether this node has lost data. Its messages are
//! carried by the membership subsystem.

mod actor;
mod core;
mod identity;
pub mod incarnation;
mod message;

#[cfg(test)]
mod tests;

pub use actor::{Membership, MembershipService};
pub use core::{Dropped, Effect, Event, MembershipCore, Now};
pub use identity::{About, AddrTooLong, AdvertisedAddr, Member, MemberId, MemberState, Members};
pub use message::{MembershipDecodeError, Message};
