//! Which node holds which shard.
//!
//! Operators stage role changes. *Applying* them creates the next version: roles, parameters and an
//! assignment of every shard to its replicas. A version is identified by the hash of its content,
//! so two nodes that apply the same changes to the same version get the same id, and different
//! versions are detected.
//!
//! ```text
//! staged roles ──apply──▶ LayoutVersion (number, parent, roles, assignment)
//!                              │ several live at once
//! Tracker of every node ───────┴──▶ Layout: write_sets(shard), read_set(shard)
//! ```
//!
//! A new version takes over in steps. Each step begins only when every node is known to have
//! finished the previous one:
//!
//! 1. **Live.** Writes need a write quorum of the shard's replicas in *each* live version. Reads
//!    still use the oldest one.
//! 2. **Acked.** A node acks the version once none of its writes uses only older versions. When
//!    every node with a role has acked, new writes reach the new replicas, so a comparison can
//!    bring them fully up to date.
//! 3. **Synced**, shard by shard: a new replica compared equal with all replicas of the older live
//!    versions. When all replicas of all shards have synced, the version is *complete*, and reads
//!    move to it. A shard with unchanged replicas needs no comparison, unless reads will ask fewer
//!    replicas than before ([`LayoutParameters::needs_more_of_each_replica`]). Then the replicas
//!    that stay are compared too.
//! 4. **Released.** A node releases the older versions once none of its reads uses them.
//! 5. **Retired**, when every node with a role has released the older version. New writes stop
//!    using it. If they stopped earlier, a slow reader would miss them.
//! 6. **Drained**, when no reachable node has a request left that uses the older version. The
//!    voters then hand over to those of the newer one, and nodes drop the shards that they lost.
//!
//! A version that is not complete can be *withdrawn*: the next version repeats the one that is
//! read, and takes over by the same steps.
//!
//! Only nodes with a role plan reads and writes, because a layout change waits only for them.

mod assignment;
mod lag;
mod parameters;
mod progress;
mod routes;
#[cfg(test)]
pub(crate) mod tests;
mod version;

pub use assignment::{Assignment, AssignmentError};
pub use lag::LayoutLag;
pub use parameters::{
    Consistency, LayoutParameters, NodeRole, ParameterChanges, RoleError, StagedRole,
    ZoneRedundancy,
};
pub use progress::{Incarnation, LayoutsInUse, NodeProgress, ShardSet, Skipped, Tracker};
pub use routes::{Layout, LayoutUse, ReplicaSet};
pub use version::{LayoutId, LayoutVersion};

pub type CurrentLayout = std::sync::Arc<dyn Fn() -> Layout + Send + Sync>;
