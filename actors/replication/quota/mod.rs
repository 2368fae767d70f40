//! The quotas of access keys and users, at the node that receives a write.
//!
//! ```text
//! count what the caller stores ─▶ reserve what the write may add ─▶ the coordinator checks the real growth
//! (only if room is short)         (until the next count)            (against the room that the write brings)
//! ```
//!
//! Nothing is stored for a user, and an idle one costs nothing: a count reads the rows of the partitions under a prefix.

mod core;
pub(crate) mod shell;

pub use self::core::{CallerQuotas, QuotaScope, WriteDemand};
pub use shell::QuotaReservation;
