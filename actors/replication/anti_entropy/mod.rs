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
//! Digests cover live dots and not contexts, so replicas with different clocks can be equal. At the start of a round, each
//! side reports up to which time it has committed its own dots. Once the round's merges are durable, each side has every dot of
//! the other's writer id up to that time, and raises its clock to it.
//!
//! | folder | operation |
//! |---|---|
//! | `compare` | schedules and compares digests; its actor also runs the next three |
//! | `round` | repairs one shard with one peer |
//! | `catch_up` | tracks the comparisons that a replica needs after a layout change or data loss |
//! | `removal` | removes a shard that has moved to other nodes |
//! | [`tombstones`] | collects old tombstones |
//! | [`expiries`] | deletes expired values |

mod catch_up;
mod compare;
pub mod expiries;
mod message;
mod removal;
mod replica;
mod round;
mod span;
mod stored;
#[cfg(test)]
mod tests;
pub mod tombstones;

pub use catch_up::{ShardTask, ShardView};
pub use compare::{
    AskId, CompareNow, Effect, Entropy, EntropyCore, EntropyLimits, EntropyParts, EntropyProgress,
    EntropyService, EntropyView, Event, FillProgress, IncomingId, MergeId, MergeOutcome, PeerProgress, Rate,
    RoundFailure,
};
pub use message::{
    ComparisonSide, CopiedPage, EntropyRequest, EntropyResponse, ListedRows, MalformedEntropyMessage,
    RoundStart, SpanListing,
};
pub use removal::rows_of;
pub use replica::{FetchedStates, LocalReplica, ShardSummary};
pub use round::{ResponseLimits, respond};
pub use span::Span;
pub use stored::{StoredReplica, StoredShards};
