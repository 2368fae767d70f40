//! Which nodes are up, as this node sees it.
//!
//! Each node regularly pings a random other one. A node that does not answer is first suspected,
//! and is declared down if it does not object in time. Such news travels along with the pings. The
//! protocol is SWIM (Das, Gupta, Motivala: "SWIM: Scalable weakly-consistent infection-style
//! process group membership protocol", DSN 2002), by the crate `foca`.
//!
//! ```text
//! link up, packet, time ──▶ MembershipCore ──▶ Tell ──▶ transport
//!                                └──▶ Changed(Members) ──▶ `status`, the calls that ask all nodes
//! ```
//!
//! Invariants:
//!
//! * **Membership is informational.** It moves no data, and does not decide which replicas a
//!   request asks: the router goes by the state of its own connections.
//! * **A node that was declared down rejoins by itself.** Its identity carries a generation, which
//!   it raises when it learns that it is down. Each start also begins with a higher generation.
//! * **The core is deterministic.** Time, randomness and packets are passed in, and the same inputs
//!   give the same effects.
//!
//! A second actor, [`incarnation`], detects that this node has lost data. Its messages travel with
//! those of membership.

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
