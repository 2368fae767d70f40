//! The cluster layout, which assigns shards to nodes.
//!
//! Operators stage role changes. *Applying* them creates the next layout version, which consists of
//! roles, parameters and an assignment of every shard to its replicas. A version is identified by
//! the hash of its content, so two nodes that apply the same changes to the same version get the
//! same id, and different versions are detected.
//!
//! ```text
//! staged roles ──apply──▶ LayoutVersion (number, parent, roles, assignment)
//!                              │ several live at once
//! Tracker of every node ───────┴──▶ Layout: write_sets(shard), read_set(shard)
//! ```
//!
//! A new version takes over in steps. Each step begins only when every node is known to have
//! finished the previous step:
//!
//! 1. **Live.** Writes need a write quorum of the shard's replicas in *each* live version. Reads
//!    still use the oldest live version.
//! 2. **Acked.** A node acks the version once none of its in-flight writes uses only older
//!    versions. When every node with a role has acked, all new writes reach the new replicas, so a
//!    sync can bring those replicas fully up to date.
//! 3. **Synced**, shard by shard: a new replica has fetched the shard's data from all replicas in
//!    the older live versions. When all replicas of all shards have synced, the version is *in
//!    sync*, and reads switch to it. A shard with unchanged replicas needs no sync, unless the new
//!    quorums could miss an earlier write ([`LayoutParameters::needs_more_of_each_replica`]). In
//!    that case the existing replicas must sync too.
//! 4. **Released.** A node releases the older versions once none of its in-flight reads uses them.
//! 5. **Retired**, when every node with a role has released the older version. New writes stop
//!    using that version. If they stopped earlier, a slow reader would miss them.
//! 6. **Drained**, when no reachable node has a request in flight that uses the older version. The
//!    storage nodes of the newer version then become the voters, and nodes delete the shards that
//!    are no longer assigned to them.
//!
//! A version that is not in sync yet can be *cancelled*: the next version is a copy of the current
//! read version, and takes over by the same steps.
//!
//! Only nodes with a role route reads and writes, because a layout change waits only for those
//! nodes.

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
