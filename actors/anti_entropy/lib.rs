//! Anti-entropy: makes replicas equal again after they missed writes.
//!
//! ```text
//! schedule ──▶ compare the digests of many shards ──▶ equal: raise the shard clock
//!                          │ different twice in a row
//!                          ▼
//!   round:     segments ─▶ spans ─▶ items ─▶ states, merged on both sides ─▶ durable: raise the shard clock
//!               ▲   │ (almost) empty here
//!               └ copy
//! ```
//!
//! A *digest* is a hash of the versions (*dots*) of the values in some range of items. If two
//! replicas' digests of a shard differ, a *round* narrows the difference down: to some of the
//! shard's 256 segments, then to shorter spans of keys, and then to single items, which both sides
//! merge. A segment that one side lacks almost wholly is copied instead.
//!
//! A round also advances the *shard clock*, which says up to which number a replica has all dots of
//! each writer. Say that replica A reports at the start of a round that it has committed its own
//! dots up to 70. Once the round's merges are durable, replica B has all of those, and raises its
//! clock's entry for A to 70. Digests leave the clocks out, so two replicas with the same values
//! are equal whatever their clocks say.
//!
//! | module | part |
//! |---|---|
//! | `actor` | the actix actor, and the handle through which the rest of the node reaches it |
//! | `core`, `schedule` | schedules and compares digests, and starts a round for each lasting difference |
//! | `repair` | repairs one shard with one peer |
//! | `catch_up` | tracks the comparisons that a replica needs after a layout change or data loss |
//! | `pace` | lets reads and merges yield to clients |
//! | `message` | what replicas send to each other |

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
