//! Compares the digests of all shards with their other replicas, and starts a round for each lasting difference.

mod actor;
mod core;
mod event;
mod handle;
mod limits;
mod notifier;
mod pace;
mod progress;
mod round_queue;
mod schedule;
mod throttle;

pub use self::core::EntropyCore;
pub use actor::EntropyParts;
pub use event::{AskId, CompareNow, Effect, EntropyView, Event, IncomingId, MergeId, MergeOutcome};
pub use handle::{Entropy, EntropyService};
pub use limits::EntropyLimits;
pub use progress::{EntropyProgress, FillProgress, PeerProgress, RoundFailure};
pub use throttle::Rate;
