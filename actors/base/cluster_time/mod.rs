//! The cluster's time, by which values expire. One wrong clock neither hides nor deletes a value early.
//!
//! [`majority_time`] defines it, [`ClockCore`] keeps the clocks, and [`ClusterClock`] is the handle that reads this machine's clocks for it.

mod core;
mod handle;
mod majority;
#[cfg(test)]
mod tests;

pub use self::core::{
    ClockCore, ClockEstimate, ClockReading, ClockReport, ClusterTime, ExpiryTime, SavedTime, TtlStart,
};
pub use handle::ClusterClock;
pub use majority::majority_time;
