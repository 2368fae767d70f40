//! Causality tracking: which values a write replaces, and which it must keep.
//!
//! Each value has a unique version, its *dot*. A *context* is a set of dots that somebody has seen.
//! A read returns its context as a token, which is *sealed*: it carries a MAC, so a client cannot
//! forge one. A write that brings the token back replaces the values whose dots are in that
//! context. Any other value was written concurrently, and stays as a *sibling*.
//!
//! The method is the dotted version vector set of Preguiça, Baquero, Almeida, Fonte and Gonçalves
//! ("Dotted Version Vectors: Logical Clocks for Optimistic Replication", 2010; Almeida et al.,
//! "Scalable and Accurate Causality Tracking for Eventually Consistent Stores", 2014).
//!
//! Laws, each a property test in this module:
//!
//! * merging is commutative, associative and idempotent;
//! * a write discards exactly the values that its context covers, and no concurrent one;
//! * a read's token covers the values that the read returned, and no value that it missed;
//! * to save space, a replica leaves out of a stored context what its shard clock already covers
//!   (*stripping*), and adds that again when it reads (*filling*); neither a reader nor a merge can
//!   tell.

mod context;
mod encoding;
mod expiry;
mod item;
mod marker;
mod seal;
mod stamp;
mod state_hash;
#[cfg(test)]
mod tests;
mod token;

pub use context::{CLOSED, Context};
pub use expiry::Expiry;
pub use item::{Branch, Item, Sibling, Value};
pub use marker::{MarkerError, SeenMarker};
pub use seal::{MarkerKeys, TokenKey};
pub use stamp::{Frontier, HistoryStamp, NodeTag, StoreChange, Timeline};
pub use state_hash::{ETag, MalformedETag};
pub use token::{SeenItem, TokenError};

use troupe_base::ids::WriterId;

/// The unique identity of one write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Dot {
    /// The writer id that minted it.
    pub writer: WriterId,
    /// The writer id's clock, larger than in each of its earlier dots.
    pub time: u64,
}
