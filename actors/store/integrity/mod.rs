//! The store's checks of its own files and rows. The crate `troupe-integrity` builds on them.
//!
//! | fault | detected by | when |
//! |---|---|---|
//! | a missing, empty or truncated data file | [`lost_files`] | before the store is opened |
//! | a crash, or a restored copy | `witness`, judged by [`crate::epoch`] | when the store is opened |
//! | a damaged item row | its checksum, then queued in [`damage`] | on every read |
//! | a missing item row | [`row_check`] | before its segment is first used after a start |
//! | a damaged or missing row of a partition | [`row_check`], then repaired by `rebuild` | in the background after a start |
//! | a damaged or missing row of a shard | `shard_sums` | when the store is opened |

pub mod damage;
pub mod lost_files;
pub(super) mod rebuild;
pub mod row_check;
pub(super) mod shard_sums;
mod survey;
pub(super) mod witness;
