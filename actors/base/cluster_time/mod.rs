//! The cluster's time, by which values expire. One wrong clock neither hides nor deletes a value early.
//!
//! [`ClockCore`] decides, and [`ClusterClock`] is the handle that reads this machine's clocks for it.

mod core;
mod handle;
#[cfg(test)]
mod tests;

pub use self::core::{
    ClockCore, ClockEstimate, ClockReading, ClockReport, ClusterTime, ExpiryTime, SavedTime, TtlStart,
};
pub use handle::ClusterClock;
