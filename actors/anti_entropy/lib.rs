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
//! Digests cover live dots and not contexts, so replicas with different clocks can be equal. At the
//! start of a round, each side reports up to which time it has committed its own dots. Once the
//! round's merges are durable, each side has every dot of the other's writer id up to that time,
//! and raises its clock to it.
//!
//! | module | part |
//! |---|---|
//! | `actor` | the actix actor, and what the rest of the node holds of it |
//! | `core`, `schedule` | schedules and compares digests, and starts a round for each lasting difference |
//! | `round` | repairs one shard with one peer |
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
mod replica;
mod round;
mod round_queue;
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
    ExpectedSides, ListedRows, MalformedAntiEntropyMessage, RoundStart, SpanListing,
};
pub use progress::{AntiEntropyProgress, FillProgress, PeerProgress, RoundFailure};
pub use replica::{FetchedStates, LocalReplica, ShardSummary, Span};
pub use round::{ResponseLimits, respond};
pub use schedule::Comparisons;
