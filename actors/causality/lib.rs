//! Causality tracking: dots, siblings, contexts, and the sealed tokens that carry contexts to
//! clients and back.
//!
//! The method is the dotted version vector set of Preguiça, Baquero, Almeida, Fonte and Gonçalves
//! ("Dotted Version Vectors: Logical Clocks for Optimistic Replication", 2010; Almeida et al.,
//! "Scalable and Accurate Causality Tracking for Eventually Consistent Stores", 2014).
//!
//! Laws, each a property test in this module:
//!
//! * merging is commutative, associative and idempotent;
//! * a write discards exactly the values that its context covers, and no concurrent one;
//! * a read's token covers the values that the read returned, and nothing unknown to the reader;
//! * stripping a state by a clock and filling it again changes nothing that a reader or a merge
//!   sees.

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
