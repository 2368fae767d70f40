//! Turns the data of a stopped node, or of a snapshot, into a new single-node cluster.
//!
//! The node gets a new key, because the old cluster knows its old key. The old key is not
//! needed, so this also recovers a store whose `node_key` was lost.
//!
//! The steps are idempotent. A crash before `node_key` is replaced leaves the new key in a separate
//! file, and the node then does not start until the command has been run again.
//!
//! ```text
//! node_key.new-cluster written ─▶ control plane written ─▶ peers, incarnation, reverted removed ─▶ node_key replaced
//! ```

use super::committer::{self, Committer};
use super::identity::{self, KEY_FILE};
use super::{NodeError, known_peers, reverted};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::NodeId;
use troupe_base::whole_file::sync_dir;
use troupe_config::Config;
use troupe_control::{NewCluster, NewClusterError, store_owner};
use troupe_engine::last_time::{self, TimeSaver};
use troupe_gateway::watchdog::Beats;
use troupe_integrity::store_identity;
use troupe_store::Snapshot;

/// The file that contains the node's new key until the new cluster's control plane has been
/// written. It is then renamed to `node_key`.
const NEW_KEY_FILE: &str = "node_key.new-cluster";

/// The opened store of a stopped node, together with the plan for turning the node into a new
/// single-node cluster.
pub struct NewClusterPlan {
    dir: PathBuf,
    committer: Committer,
    clock: ClusterClock,
    /// The id that the node will have in the new cluster.
    pub node: NodeId,
    pub cluster: NewCluster,
}

impl NewClusterPlan {
    /// Opens the store of a stopped node, creates a new node key in a separate file, and plans the
    /// new cluster.
    ///
    /// # Errors
    /// [`NodeError`], for example if the node is running.
    pub async fn prepare(config: &Config) -> Result<NewClusterPlan, NodeError> {
        let dir = config.metadata_dir.clone();
        if !store_identity::has_store(&dir) {
            return Err(NodeError::NothingStored(dir));
        }
        let options = committer::store_options(&dir, &config.store);
        let store = Arc::new(committer::open_store(&dir, &options).await?);
        let committer = Committer::start(&dir, store, &Beats::default(), || Box::new(|_| {}))?;
        let new_key = identity::read_or_create_as(&dir, NEW_KEY_FILE)?;

        let clock = last_time::resumed_clock(&dir);
        let plan = || {
            let rows = committer.store.snapshot()?.control()?;
            let old = store_owner(&rows)?.ok_or(NewClusterError::NothingHeld)?;
            Ok(NewCluster::of(&rows, old, new_key.node, clock.now())?)
        };
        match plan() {
            Ok(cluster) => Ok(NewClusterPlan {
                dir,
                committer,
                clock,
                node: new_key.node,
                cluster,
            }),
            Err(error) => {
                committer.stop().await.close_clean()?;
                remove(&dir, NEW_KEY_FILE)?;
                Err(error)
            }
        }
    }

    /// Abandons the plan: closes the store without changing it, and deletes the new key.
    pub async fn cancel(self) -> Result<(), NodeError> {
        self.committer.stop().await.close_clean()?;
        remove(&self.dir, NEW_KEY_FILE)
    }

    /// Creates the new cluster: writes its control plane, replaces the node's key, and removes the
    /// files that refer to the old cluster.
    ///
    /// # Errors
    /// [`NodeError`]. The operator should then run the command again.
    pub async fn make(self) -> Result<(), NodeError> {
        // Save the current time. If this clock is ahead, the node can then detect later that the
        // revocation was dated in the future.
        TimeSaver::start(&self.dir, self.clock).stop().await;

        let made = self.cluster.make(self.committer.handle.clone()).await;
        self.committer.stop().await.close_clean()?;
        made?;
        let failed = |source| NodeError::MetadataDir {
            path: self.dir.clone(),
            source,
        };
        let old_files = [
            store_identity::FILE,
            known_peers::FILE,
            "incarnation",
            reverted::FILE,
        ];
        for file in old_files {
            remove(&self.dir, file)?;
        }
        sync_dir(&self.dir).map_err(failed)?;

        // Replacing the key allows the node to start, so this step must be the last.
        fs::rename(self.dir.join(NEW_KEY_FILE), self.dir.join(KEY_FILE)).map_err(failed)?;
        sync_dir(&self.dir).map_err(failed)
    }
}

/// Fails if `troupe meta new-cluster` was interrupted in `dir`, in which case the node must not
/// start.
pub(super) fn check_finished(dir: &Path) -> Result<(), NodeError> {
    match dir.join(NEW_KEY_FILE).try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => Err(NodeError::NewClusterUnfinished(dir.to_owned())),
        Err(source) => Err(NodeError::MetadataDir {
            path: dir.to_owned(),
            source,
        }),
    }
}

fn remove(dir: &Path, file: &str) -> Result<(), NodeError> {
    match fs::remove_file(dir.join(file)) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(NodeError::MetadataDir {
            path: dir.join(file),
            source,
        }),
        Ok(()) | Err(_) => Ok(()),
    }
}
