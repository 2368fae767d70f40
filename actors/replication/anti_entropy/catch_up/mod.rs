//! Tracks which comparisons a replica still needs after a layout change or data loss.
//!
//! This is progress only. The shard decides whether its replica is complete ([`troupe_shard::ReplicaStatus`]).

mod core;
mod view;

pub use self::core::ShardTask;
pub(super) use self::core::{CatchUp, Counterpart};
pub use view::ShardView;
