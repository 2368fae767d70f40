//! Turns the data of a stopped node, or of a snapshot, into a new single-node cluster.
//!
//! The node gets a new key, because the old cluster knows the old one. The steps are idempotent: a
//! crash between them leaves the new key in a separate file, and the node does not start until the
//! command has run again.
//!
//! ```text
//! node_key.new-cluster written ─▶ control plane written ─▶ node_key replaced ─▶ peers, incarnation, reverted removed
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
use troupe_control::NewCluster;
use troupe_engine::last_time::{self, TimeSaver};
use troupe_gateway::watchdog::Beats;
use troupe_integrity::store_identity;
use troupe_store::Snapshot;

/// Holds the new key until the control plane names it.
const NEW_KEY_FILE: &str = "node_key.new-cluster";

/// The opened data of a stopped node, with the plan for its new cluster.
pub struct NewClusterPlan {
    dir: PathBuf,
    committer: Committer,
    clock: ClusterClock,
    /// The id that the node will have.
    pub node: NodeId,
    pub cluster: NewCluster,
}

impl NewClusterPlan {
    /// Opens the store of a stopped node and plans the new cluster.
    ///
    /// # Errors
    /// [`NodeError`], for example if the node runs.
    pub async fn prepare(config: &Config) -> Result<NewClusterPlan, NodeError> {
        let dir = config.metadata_dir.clone();
        let old = identity::read(&dir)?.ok_or_else(|| NodeError::NothingStored(dir.clone()))?;
        let options = committer::store_options(&dir, &config.store);
        let store = Arc::new(committer::open_store(&dir, &options).await?);
        let committer = Committer::start(&dir, store, &Beats::default(), || Box::new(|_| {}))?;
        let new_key = identity::read_or_create_as(&dir, NEW_KEY_FILE)?;

        let clock = last_time::resumed_clock(&dir);
        let plan = || {
            let rows = committer.store.snapshot()?.control()?;
            Ok(NewCluster::of(&rows, old.node, new_key.node, clock.now())?)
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

    /// Closes the store without changing it.
    pub async fn cancel(self) -> Result<(), NodeError> {
        self.committer.stop().await.close_clean()?;
        remove(&self.dir, NEW_KEY_FILE)
    }

    /// Creates the cluster.
    ///
    /// # Errors
    /// [`NodeError`]: run it again.
    pub async fn make(self) -> Result<(), NodeError> {
        // If this clock is ahead, the node then notices that the revocation's date was wrong.
        TimeSaver::start(&self.dir, self.clock).stop().await;

        let made = self.cluster.make(self.committer.handle.clone()).await;
        self.committer.stop().await.close_clean()?;
        made?;
        let failed = |source| NodeError::MetadataDir {
            path: self.dir.clone(),
            source,
        };
        remove(&self.dir, store_identity::FILE)?;
        fs::rename(self.dir.join(NEW_KEY_FILE), self.dir.join(KEY_FILE)).map_err(failed)?;
        sync_dir(&self.dir).map_err(failed)?;
        for file in [known_peers::FILE, "incarnation", reverted::FILE] {
            remove(&self.dir, file)?;
        }
        Ok(())
    }
}

/// Refuses to start a node whose `meta new-cluster` was interrupted.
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
