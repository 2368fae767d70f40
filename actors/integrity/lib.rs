//! Detects lost or damaged data on a node's disk, and starts the repair.
//!
//! | fault | module | when it is detected | consequence |
//! |---|---|---|---|
//! | the store was replaced with a damaged snapshot from `troupe meta snapshot` | [`checksums`] | before the store is opened | The node refuses to start. |
//! | the store was copied, and may therefore be outdated | [`store_identity`], [`lost_revocations`] | at startup | Users are signed out, unless peers confirm that the store is up to date. |
//! | a rollback that no peer can detect | [`lost_revocations`] | when a client's cursor refers to a commit that the store lacks | Users are signed out. |
//! | the disk was rolled back or emptied | [`data_loss`] | when peers respond | The shards fetch their items again before they count towards quorums. The node also copies its peers' commit histories ([`adoption`]). |
//! | a damaged page that no request reads | `page_check`, and a scrub ([`repair`]) | after each start, every week, and at an operator's request | The node [salvages](troupe_store::salvage) its store, and the shards that lost rows recover from their other replicas. |
//! | a partition has a wrong item or byte count | [`repair`], using a [`recount`] of each partition | at an operator's request | The counters are corrected. If items are missing, the shard is repaired from its other replicas. |
//!
//! Users are signed out, by revoking all temporary credentials, because an outdated store may lack
//! earlier revocations.
//!
//! Two related parts are in lower-level crates, which depend on them. The store verifies its own
//! files and rows ([`troupe_store::integrity`]). The membership crate has the protocol by which
//! peers remember how many commits each other's stores have made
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

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/data-loss.md")]
    pub mod data_loss {}
}
