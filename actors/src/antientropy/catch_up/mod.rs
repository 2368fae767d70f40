//! Tracks which comparisons a replica still needs after a layout change or data loss.

mod core;

pub(super) use self::core::{Counterpart, TrackedShard};
pub use self::core::{ShardTask, ShardView};
