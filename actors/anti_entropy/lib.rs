//! Anti-entropy: brings the replicas of a shard back into agreement after they have missed writes.
//!
//! ```text
//! schedule ──▶ compare the digests of many shards ──▶ equal: raise the shard clock
//!                          │ different twice in a row
//!                          ▼
//!   repair:    segments ─▶ spans ─▶ items ─▶ states, merged on both sides ─▶ durable: raise the shard clock
//!               ▲   │ (almost) empty locally
//!               └ copy
//! ```
//!
//! A *dot* is the version of a value: a writer id and a counter, which is called the dot's time. A
//! *digest* is a hash of the dots of the values in a range of items. If two replicas have different
//! digests for a shard, one of them starts a *repair*. The repair narrows the difference down to
//! some of the shard's 256 segments, then to shorter key ranges (*spans*), and then to single
//! items, whose states both replicas merge. A segment that is almost entirely missing on the
//! initiating replica is copied instead.
//!
//! A repair also advances the *shard clock*, a version vector that records, for each writer id, the
//! time up to which the replica has all dots. Suppose that replica A reports at the start of a
//! repair that it has committed its own dots up to time 70. Once the repair's merges are durable,
//! replica B has all of these dots, and raises its clock's entry for A to 70. Digests do not
//! include the clocks, so two replicas with the same values are equal even if their clocks differ.
//!
//! | module | purpose |
//! |---|---|
//! | `actor` | the actix actor, and the handle that the rest of the node uses |
//! | `core`, `schedule` | schedules digest comparisons, and starts a repair for each difference that persists |
//! | `repair` | repairs one shard with one peer |
//! | `catch_up` | tracks the comparisons that a replica needs after a layout change or data loss |
//! | `pace` | slows reads and merges down while the node serves clients |
//! | `message` | the requests and responses that replicas exchange |

mod actor;
mod catch_up;
mod core;
mod event;
mod limits;
mod message;
mod notifier;
mod pace;
mod progress;
mod repair;
mod repair_queue;
mod replica;
mod schedule;
mod stored;
#[cfg(test)]
mod tests;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/anti-entropy.md")]
    pub mod anti_entropy {}
}

pub use actor::{AntiEntropy, AntiEntropyParts, AntiEntropyService};
pub use catch_up::{ShardTask, ShardView};
pub use event::CompareNow;
pub use limits::{AntiEntropyLimits, Rate};
pub use message::{
    AntiEntropyRequest, AntiEntropyResponse, ClockDigest, ComparisonSide, CopiedPage,
    ExpectedSides, ListedRows, MalformedAntiEntropyMessage, RepairStart, SpanListing,
};
pub use progress::{AntiEntropyProgress, FillProgress, PeerProgress, RepairFailure};
pub use repair::{ResponseLimits, respond};
pub use replica::{FetchedStates, LocalReplica, ShardSummary, Span};
pub use schedule::Comparisons;
