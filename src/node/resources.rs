//! What the engine runs on: the store's committer, the monitor of the disk and the RPC port.

use super::NodeError;
use super::committer::Committer;
use super::disk::Disk;
use super::identity::Identity;
use super::rpc::Rpc;
use std::sync::Arc;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinHandle;
use troupe_base::ids::NodeId;
use troupe_config::Config;
use troupe_gateway::watchdog::Beats;
use troupe_store::CommitError;
use troupe_store::committer::actor::OnBroken;
use troupe_store::journalled::NodeStore;

pub(super) struct Resources {
    pub(super) node: NodeId,
    pub(super) rpc: Rpc,
    pub(super) disk: Disk,
    /// The task that keeps `disk` up to date.
    pub(super) disk_watch: JoinHandle<()>,
    pub(super) committer: Committer,
    pub(super) beats: Beats,
    /// The channel on which any part of the node reports a failure that must stop the node.
    pub(super) failures: UnboundedSender<NodeError>,
    pub(super) failed: UnboundedReceiver<NodeError>,
}

impl Resources {
    /// Starts the committer and the monitor of the disk, and binds the RPC port. Other nodes can
    /// connect only after [`Rpc::start`].
    pub(super) fn start(
        config: &Config,
        identity: &Identity,
        store: Arc<NodeStore>,
    ) -> Result<Resources, NodeError> {
        let dir = &config.metadata_dir;
        let beats = Beats::default();
        let (failures, failed) = mpsc::unbounded_channel();
        let on_broken = || {
            let failures = failures.clone();
            // If the receiver is gone, the node is already stopping.
            Box::new(move |failure: &CommitError| {
                _ = failures.send(NodeError::StoreBroken(failure.clone()));
            }) as OnBroken
        };
        let committer = Committer::start(dir, store, &beats, on_broken)?;

        let disk = Disk::default();
        let disk_watch = disk.watch(dir, &committer);
        let rpc = Rpc::bind(config, identity, &committer.store, disk.clone())?;
        Ok(Resources {
            node: identity.node,
            rpc,
            disk,
            disk_watch,
            committer,
            beats,
            failures,
            failed,
        })
    }
}
