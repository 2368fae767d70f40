//! Finds out what a node's disk has lost or damaged, and has it repaired.
//!
//! | fault | module | when | consequence |
//! |---|---|---|---|
//! | a damaged file of `troupe meta snapshot`, put in the store's place | [`checksums`] | before the store is opened | The node refuses to start. |
//! | a store that was copied, and so may be an old one | [`store_identity`], [`lost_revocations`] | at the start | Users are signed out, unless peers confirm that it is up to date. |
//! | a rollback that no peer remembers | [`lost_revocations`] | when a client's cursor names a commit that the store lacks | Users are signed out. |
//! | a disk that was rolled back or emptied | [`data_loss`] | when peers answer | The shards fetch their items again before they count in quorums. The node also copies its peers' records of past commits ([`adoption`]). |
//! | a damaged page that no request uses | `page_check`, and a scrub ([`repair`]) | after each start, and on an operator's order | The node [salvages](troupe_store::salvage) its store, and the shards that lost rows recover from their other replicas. |
//! | a partition's wrong count of items or bytes | [`repair`], by an [`recount`] of each partition | on an operator's order | The counters are corrected. If items are missing, the shard is compared with its other replicas. |
//!
//! Users are signed out because an old store may lack the revocation of their credentials.
//!
//! Two parts lie in lower crates, because those cannot work without them. The store verifies its
//! own files and rows ([`troupe_store::integrity`]). The crate for membership has the protocol by
//! which peers remember how many commits each other's store has made
//! ([`troupe_membership::incarnation`]).

pub mod adoption;
pub mod checksums;
pub mod data_loss;
mod former_shards;
pub mod lost_revocations;
mod page_check;
pub mod recount;
pub mod repair;
pub mod store_identity;
