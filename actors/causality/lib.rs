//! Causality tracking: which values a write replaces, and which it must keep.
//!
//! Each value has a unique version, its *dot*. A *context* is a set of dots that a client or a
//! replica has seen. A read returns its context as a causality token, which is *sealed*: the token
//! carries a MAC, so a client cannot forge it. A write that passes the token back replaces the
//! values whose dots are in that context. Any other value was written concurrently, and is kept as
//! a *sibling*.
//!
//! The method is the dotted version vector set of Preguiça, Baquero, Almeida, Fonte and Gonçalves
//! ("Dotted Version Vectors: Logical Clocks for Optimistic Replication", 2010; Almeida et al.,
//! "Scalable and Accurate Causality Tracking for Eventually Consistent Stores", 2014).
//!
//! Property tests in this crate check the following laws:
//!
//! * Merging is commutative, associative and idempotent.
//! * A write discards exactly the values that its context covers, and no concurrent value.
//! * A read's token covers the values that the read returned, and no value that the read missed.
//! * To save space, a replica omits from a stored context what its shard clock (a version vector
//!   for the whole shard) already covers. This is called *stripping*. The replica adds the clock
//!   back when it reads the item (*filling*). Neither step changes the result of a read or a merge.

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

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/dot.md")]
    pub mod dot {}
}

pub use context::{CLOSED, Context};
pub use expiry::Expiry;
pub use item::{Branch, Item, Sibling, Value};
pub use marker::{MarkerError, SeenMarker};
pub use seal::{MarkerKeys, TokenKey};
pub use stamp::{Frontier, HistoryStamp, NodeTag, StoreChange, Timeline};
pub use state_hash::{ETag, MalformedETag};
pub use token::{SeenItem, TokenError};

use serde::{Deserialize, Serialize};
use troupe_base::ids::WriterId;

/// The unique version of one write: a writer id and a time on that writer id's clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Dot {
    /// The writer id that minted (generated) the dot. A replica of a shard uses one writer id at a
    /// time.
    pub writer: WriterId,
    /// The time on the writer id's clock. It is larger than in every earlier dot of the same writer
    /// id.
    pub time: u64,
}
