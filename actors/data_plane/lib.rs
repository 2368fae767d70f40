//! The entry point to replicated data. This crate combines `troupe-quorum`, `troupe-transactions`
//! and `troupe-polls`.
//!
//! [`Replicas`] serves requests that start on this node, and [`ReplicaService`] serves requests
//! from other nodes. `totals` counts how much each bucket stores, and [`quota`] reserves quota for
//! each write before it is sent to a replica.

mod issuer_clocks;
mod origins;
mod peer_reads;
pub mod quota;
mod replicas;
mod revocation_cache;
mod revocations;
mod service;
mod subscribers;
mod totals;

pub use issuer_clocks::ISSUED_AHEAD_STEP_MS;
pub use origins::{BackupHistory, BucketOrigin, ClusterHistory};
pub use replicas::Replicas;
pub use revocation_cache::UserRevocations;
pub use revocations::item_of as item_of_revocations;
pub use service::ReplicaService;
pub use totals::{BucketCount, CollectedTotals, RangeTotals};
pub use troupe_transactions::HealthRank;
