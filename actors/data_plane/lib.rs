//! The entry point to replicated data. It joins `troupe-quorum`, `troupe-transactions` and
//! `troupe-polls`.
//!
//! [`Replicas`] serves the requests of this node, and [`ReplicaService`] those of other nodes.
//! `totals` counts what each bucket stores, and [`quota`] lets a write pass only if it finds room
//! for it.

mod origins;
mod peer_reads;
pub mod quota;
mod replicas;
mod revocation_cache;
mod revocations;
mod service;
mod totals;

pub use origins::{BackupHistory, BucketOrigin, ClusterHistory};
pub use replicas::Replicas;
pub use revocation_cache::UserRevocations;
pub use revocations::item_of as item_of_revocations;
pub use service::ReplicaService;
pub use totals::{BucketCount, CollectedTotals, RangeTotals};
pub use troupe_transactions::HealthRank;
