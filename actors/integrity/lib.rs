//! Finds out what a node's disk has lost or damaged, and has it repaired.
//!
//! | fault | module | when | consequence |
//! |---|---|---|---|
//! | a damaged snapshot | [`checksums`] | before the store is opened | The node refuses to start. |
//! | a restored copy | [`data_loss`] | at the start | Followers of changes start over. |
//! | a disk that was rolled back or emptied | [`data_loss`] | when peers answer | The shards recover before they vote. |
//! | a missing row | [`row_check`] | after the start | The shard is compared with its other replicas. |
//! | a damaged row that a reader met | [`repair`] | every second | The other replicas' state replaces it. |
//! | any damaged row, or wrong counters | [`repair`], by an [`audit`] of each partition | on an operator's order | Rows are replaced, and counters corrected. |
//!
//! Two parts lie in lower crates, because those cannot work without them. The store verifies its
//! own files and rows ([`troupe_store::integrity`]). Membership carries the protocol in which peers
//! remember each other's commits ([`troupe_membership::incarnation`]).

pub mod audit;
pub mod checksums;
pub mod data_loss;
pub mod repair;
pub mod row_check;
