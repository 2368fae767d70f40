//! Turns one node's data into a new single-node cluster, after the permanent loss of a majority or
//! to experiment on a clone.

use super::actor::{StartError, write_rows};
use super::clock_corrections::revocation_time;
use super::decree::Acceptor;
use super::merge::{Merge, Timestamp};
use super::rows::{
    DecreePosition, Row, acceptor_row, is_local, owner_row, position_row, read_position,
};
use super::state::ControlState;
use crate::layout::{
    AssignmentError, LayoutId, LayoutParameters, LayoutVersion, NodeRole, StagedRole,
};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::sync::Arc;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::SHARD_COUNT;
use troupe_store::committer::CommitterHandle;

/// A plan for turning one node's data into a new single-node cluster. Buckets, aliases, access
/// keys, permissions and admin tokens are kept, temporary credentials are revoked, and the layout
/// contains only this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewCluster {
    /// The node's current layout version, or 0 if it has none.
    pub version: u64,
    /// The other storage nodes in the old cluster's current layout version.
    pub others: BTreeSet<NodeId>,
    /// The number of shards that the old cluster's layout assigns to this node. The new cluster has
    /// no data for the remaining shards.
    pub shards_held: usize,
    /// The control-plane rows to write atomically.
    pub(super) rows: Vec<Row>,
}

/// An error that prevents creating a new cluster from a node's data.
#[derive(Debug, thiserror::Error)]
pub enum NewClusterError {
    /// The control rows cannot be read or written.
    #[error(transparent)]
    Store(#[from] StartError),
    #[error("this node holds nothing of a cluster: there is no layout that gives it shards")]
    NothingHeld,
    /// No valid single-node layout can be computed from the node's role.
    #[error(transparent)]
    Assignment(#[from] AssignmentError),
}

impl NewCluster {
    /// Plans a single-node cluster from the control-plane `rows` of the store's owner `old`, which
    /// gets the new id `node`. Nothing is written until [`NewCluster::make`] is called.
    pub fn of(
        rows: &[Row],
        old: NodeId,
        node: NodeId,
        now: ClusterTime,
    ) -> Result<NewCluster, NewClusterError> {
        let state = ControlState::from_rows(rows).map_err(StartError::from)?;
        let position = read_position(rows).map_err(StartError::from)?;
        let current = state.current_layout();
        let role = current
            .roles
            .get(&old)
            .filter(|role| role.capacity_bytes.is_some());
        let role = role.ok_or(NewClusterError::NothingHeld)?.clone();
        let others = current
            .storage_nodes()
            .into_iter()
            .filter(|other| *other != old)
            .collect();

        let timestamp = Timestamp {
            time_ms: now.estimate.0,
            node,
        };
        let layout = alone(node, role, current.number + 1, timestamp)?;
        let position = DecreePosition {
            cluster: Some(ClusterId(layout.id().0)),
            decided: position.decided + 1,
        };

        // Keep buckets and keys, and drop everything that describes the old cluster's nodes.
        let mut after = ControlState {
            voter_version: layout.number,
            layouts: [(layout.number, Arc::new(layout))].into(),
            layout_signatures: Default::default(),
            staged_roles: Default::default(),
            staged_parameters: None,
            incarnations: Default::default(),
            trackers: Default::default(),
            skipped: Default::default(),
            ..state
        };
        let up_to_ms = revocation_time(timestamp.time_ms, now.current().is_ok());
        after.merge_with(&after.revoking(None, up_to_ms));

        // An empty value drops a row.
        let mut written = after.to_rows();
        let keys: BTreeSet<&[u8]> = written.iter().map(|(key, _)| key.as_slice()).collect();
        let dropped = rows
            .iter()
            .filter(|(key, _)| !is_local(key) && !keys.contains(key.as_slice()));
        let dropped: Vec<Row> = dropped.map(|(key, _)| (key.clone(), Vec::new())).collect();
        written.extend(dropped);
        written.extend([
            position_row(position),
            acceptor_row(&Acceptor::default()),
            owner_row(node),
        ]);

        let shards_held = current.assignment.shards_on(old).min(SHARD_COUNT);
        Ok(NewCluster {
            version: current.number,
            others,
            shards_held,
            rows: written,
        })
    }

    /// Persists the plan. At its next start the node belongs to the new cluster.
    ///
    /// # Errors
    /// [`StartError::Persist`] if it was not stored.
    pub async fn make(self, committer: CommitterHandle) -> Result<(), StartError> {
        Ok(write_rows(committer, self.rows, true, None).await?)
    }
}

/// Returns a layout version with `node` as its only node and a replication factor of 1. Its id,
/// which becomes the cluster id, is derived from `timestamp` so that it is unique.
fn alone(
    node: NodeId,
    role: NodeRole,
    number: u64,
    timestamp: Timestamp,
) -> Result<LayoutVersion, AssignmentError> {
    let mut version = LayoutVersion::empty().next(
        [(&node, &StagedRole::Assign(role))],
        LayoutParameters::replicated(1),
    )?;
    version.number = number;
    version.parent = LayoutId(Sha256::digest(timestamp.encode()).into());
    Ok(version)
}
