//! A round: finds the items in which two replicas of one shard differ, and merges them on both sides.
//!
//! `core` is the initiator's state machine, and `responder` the other side. The anti-entropy actor is the shell of both.

mod copy;
mod core;
mod diff;
mod merge;
mod responder;

pub(super) use self::core::{Round, RoundInput, RoundOutput};
pub use responder::{ResponseLimits, respond};
