//! Finds out what a node's disk has lost or damaged, and has it repaired.
//!
//! | fault | module | when | consequence |
//! |---|---|---|---|
//! | a damaged snapshot | [`checksums`] | before the store is opened | The node refuses to start. |
//! | a copy that may be a restore | [`store_identity`], [`lost_revocations`] | at the start | Users are signed out, unless peers confirm it. |
//! | a rollback that no peer remembers | [`lost_revocations`] | when a subscriber proves it | Users are signed out. |
//! | a disk that was rolled back or emptied | [`data_loss`] | when peers answer | The shards recover, with the [`adoption`] of their peers' histories, before they vote. |
//! | a missing row | [`row_check`] | after the start | The shard is compared with its other replicas. |
//! | a damaged row that a reader met | [`repair`] | every second | The other replicas' state replaces it. |
//! | any damaged row, or wrong counters | [`repair`], by an [`audit`] of each partition | on an operator's order | Rows are replaced, and counters corrected. |
//!
//! Two parts lie in lower crates, because those cannot work without them. The store verifies its
//! own files and rows ([`troupe_store::integrity`]). Membership carries the protocol in which peers
//! remember each other's commits ([`troupe_membership::incarnation`]).

pub mod adoption;
pub mod audit;
pub mod checksums;
pub mod data_loss;
pub mod lost_revocations;
pub mod repair;
pub mod row_check;
pub mod store_identity;
