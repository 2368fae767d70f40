//! Deletes expired values: turns the rows that the schedule names into tombstones, at a pace that leaves clients alone.
//!
//! Each replica does this for itself, and sends nothing. Reads do not depend on it, but polls are woken by it.

mod core;
mod shell;

pub use self::core::{DuePage, ExpiryPass};
pub use shell::{ExpiryProgress, start};
