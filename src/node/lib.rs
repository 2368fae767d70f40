//! A running node: the files, sockets, threads and signal handling around its [`Engine`]. The parts
//! start (see `startup.rs`) and stop in this order:
//!
//! ```text
//! start:  store and committer ─▶ identity ─▶ RPC port ─▶ engine ─▶ links to other nodes, admin servers ─▶ K2V server
//! stop:   K2V server (drained) ─▶ admin servers ─▶ engine (leaves) ─▶ links to other nodes ─▶ anti-entropy ─▶ shards ─▶
//!         committer (drained) ─▶ store (marked as cleanly closed)
//! ```

mod admin;
mod availability;
mod committer;
mod critical;
mod disk;
mod engine;
mod error;
mod file_system;
pub mod identity;
mod jobs;
mod known_peers;
mod maintenance;
mod metrics;
mod moved_back;
mod new_cluster;
mod opening;
mod operator;
mod parts;
mod prerequisites;
mod removed;
mod replacement;
mod resources;
mod reverted;
mod rpc;
mod running_node;
mod salvages;
mod servers;
mod signals;
mod snapshots;
mod startup;
mod store_files;
mod stored_data;
mod threads;
mod variables;

use admin::AdminServers;
use availability::Prober;
use committer::Committer;
use engine::EngineThreads;
use rpc::Rpc;
use servers::{Certificates, K2vPort};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store_files::StoreFiles;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use troupe_base::blocking;
use troupe_base::ids::NodeId;
use troupe_base::job::{self, Stop};
use troupe_config::Config;
use troupe_control::Control;
use troupe_engine::Engine;
use troupe_engine::last_time::TimeSaver;
use troupe_gateway::http::server::K2vStop;
use troupe_gateway::watchdog::Beats;
use troupe_integrity::store_identity;
use troupe_store::journalled::NodeStore;
use troupe_store::salvage;

pub use admin::reachable;
pub use critical::end_with_critical_threads;
pub use error::NodeError;
pub use new_cluster::NewClusterPlan;
pub use servers::await_bind_addrs;
pub use signals::StopSignals;
pub use troupe_store::salvage::RebuildResult;

/// The timeout for the graceful shutdown of a node whose store is damaged. A timeout is needed
/// because the node's disk may hang.
const DAMAGED_STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a node that stops after a failure waits for [`restore_checksum_file`].
const CHECKSUM_RESTORE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node.
pub struct Node {
    pub id: NodeId,
    /// The address on which the K2V API listens, or `None` if it listens on a Unix socket.
    pub k2v_addr: Option<SocketAddr>,
    /// The TCP address on which the admin API listens, or `None` if no TCP address is configured.
    pub admin_addr: Option<SocketAddr>,
    /// The handle to the control plane, which manages buckets, access keys, permissions and the
    /// layout.
    pub control: Control,
    /// Whether the node may create a new cluster's first layout. False for a node that has replaced
    /// its damaged store with an empty store, because that node already belongs to a cluster.
    pub may_found_cluster: bool,
    stop_signals: StopSignals,
    engine: Engine,
    threads: EngineThreads,
    committer: Committer,
    rpc: Rpc,
    admin: AdminServers,
    k2v: K2vStop,
    k2v_port: K2vPort,
    /// The checker that determines whether enough replicas are available to serve clients.
    prober: Prober,
    /// The tasks that monitor the disk, and that stop this process if it turns out to be a clone of
    /// another process.
    watches: [JoinHandle<()>; 2],
    time_saver: TimeSaver,
    failed: mpsc::UnboundedReceiver<NodeError>,
    beats: Beats,
    certificates: Certificates,
    stop: Stop,
    backup_stop: Stop,
    stop_delay: Duration,
}

impl Node {
    /// Opens the K2V port as soon as requests can be served, or after a timeout.
    pub fn serve(&mut self) {
        self.k2v_port.open(self.prober.clone());
    }

    pub fn beats(&self) -> Beats {
        self.beats.clone()
    }

    pub fn certificates(&self) -> Certificates {
        self.certificates.clone()
    }

    /// Runs the node until SIGTERM or SIGINT, and then shuts it down gracefully. The node stops
    /// accepting requests, answers waiting polls, finishes the requests in flight, makes accepted
    /// writes durable and closes the store. `on_stop` is called when the shutdown begins.
    ///
    /// # Errors
    /// Returns a fatal failure, such as [`NodeError::StoreBroken`]. If the store detects damage,
    /// the node shuts down in the same order without calling `on_stop`, and returns
    /// [`NodeError::Damaged`].
    pub async fn run_until_signal(mut self, on_stop: impl FnOnce()) -> Result<(), NodeError> {
        match self.wait_to_stop(on_stop).await {
            Ok(()) => self.stop().await,
            Err(NodeError::Damaged(damage)) => {
                log::error!("node {} stops because its store is damaged", self.id);
                // Do this first, because the shutdown may time out before it reaches the store.
                restore_checksum_file(Arc::clone(&self.committer.store)).await;
                let stopped = timeout(DAMAGED_STOP_TIMEOUT, self.stop()).await;
                stopped.unwrap_or(Err(NodeError::Damaged(damage)))
            }
            Err(failure) => {
                if self.k2v_port.was_opened() {
                    self.k2v.stop().await;
                }
                restore_checksum_file(Arc::clone(&self.committer.store)).await;
                Err(failure)
            }
        }
    }

    /// Waits for a stop signal or a fatal failure, which is returned as the error.
    ///
    /// After a signal, marks the node as stopping, calls `on_stop`, and waits for `stop_delay` so
    /// that load balancers can notice. A second signal ends that delay early.
    async fn wait_to_stop(&mut self, on_stop: impl FnOnce()) -> Result<(), NodeError> {
        let name = self.wait_for_signal().await?;
        log::info!("node {} stops: {name}", self.id);
        self.stop.begin();
        on_stop();
        timeout(self.stop_delay, self.wait_for_signal())
            .await
            .map_or(Ok(()), |ended| ended.map(|_| ()))
    }

    async fn wait_for_signal(&mut self) -> Result<&'static str, NodeError> {
        let damage = self.committer.store.tree().damage();
        let mut changes = damage.clone();
        let found = async move { changes.wait_for(Option::is_some).await.ok()?.clone() };
        let failure = tokio::select! {
            name = self.stop_signals.wait() => return Ok(name),
            Some(failure) = self.failed.recv() => attribute_to_damage(failure, &damage),
            Some(description) = found => NodeError::Damaged(description),
        };

        if matches!(failure, NodeError::Damaged(_) | NodeError::StoreBroken(_)) {
            tokio::select! {
                name = self.stop_signals.wait() => return Ok(name),
                () = wait_for_files(&self.committer.files, &failure) => {}
            }
        }
        Err(failure)
    }

    /// Shuts the node down gracefully, as [`Node::run_until_signal`] does after a signal.
    pub async fn stop(self) -> Result<(), NodeError> {
        let Node {
            id,
            committer,
            engine,
            threads,
            rpc,
            admin,
            k2v,
            mut k2v_port,
            watches: [watching, outlived],
            time_saver,
            mut failed,
            stop,
            ..
        } = self;

        // Mark the node as stopping before the port closes, so that `/readyz` warns load balancers.
        // This also cancels snapshots and repairs.
        stop.begin();
        watching.abort();
        // A server that never ran cannot be asked to stop.
        if k2v_port.was_opened() {
            k2v.take_leave().await;
            k2v.stop().await;
        }

        admin.stop().await;
        self.backup_stop.begin();
        engine.leave().await;
        rpc.stop().await;
        outlived.abort();

        // An interrupted repair restarts after the next boot, and skips what it had already
        // repaired.
        committer::stop_and_join(vec![threads.anti_entropy]).await;
        time_saver.stop().await;
        // Drain first, so that the shards receive the results of their queued batches. Any batches
        // that they queue afterwards are committed when the committer stops.
        committer.drain().await;
        drop(engine);
        committer::stop_and_join(threads.shards).await;
        let store = committer.stop().await;

        // After a failure or damage, the store is not marked as cleanly closed.
        let damage = store.tree().damage();
        if let Ok(failure) = failed.try_recv() {
            restore_checksum_file(store).await;
            return Err(attribute_to_damage(failure, &damage));
        }
        if let Err(error) = check_undamaged(&damage) {
            restore_checksum_file(store).await;
            return Err(error);
        }
        if let Err(error) = store.close_clean() {
            // The last checkpoint may be the first to read a damaged page.
            check_undamaged(&damage)?;
            log::warn!(
                "the clean shutdown cannot be recorded, so the next start treats it as a crash: \
                 {error}"
            );
        }
        log::logger().flush();
        log::info!("node {id} stopped");
        Ok(())
    }
}

/// Recomputes the page checksums of a stopped node's store from the current contents of its pages.
/// The next start then verifies all rows. Changes nothing if the checksums are intact.
///
/// # Errors
/// [`NodeError`], for example if the node is running.
pub fn rebuild_checksums(config: &Config) -> Result<RebuildResult, NodeError> {
    let dir = &config.metadata_dir;
    if !store_identity::has_store(dir) {
        return Err(NodeError::NothingStored(dir.clone()));
    }
    Ok(salvage::rebuild_checksums(dir)?)
}

/// Rewrites the page checksum file `data.sums` from memory if the file is damaged. Called before a
/// shutdown that does not close the store cleanly. Gives up after [`CHECKSUM_RESTORE_TIMEOUT`],
/// because the disk may hang.
async fn restore_checksum_file(store: Arc<NodeStore>) {
    let restored = blocking::run(move || store.tree().restore_checksum_file());
    if timeout(CHECKSUM_RESTORE_TIMEOUT, restored).await.is_err() {
        log::warn!("`data.sums` was not checked before the stop, because the disk is too slow");
    }
}

/// Delays the exit after a store failure for as long as the store's files are missing from their
/// paths.
///
/// Deleted files exist only while this process keeps them open. Exiting would destroy them, and
/// they may be the last copy of the data.
async fn wait_for_files(files: &StoreFiles, failure: &NodeError) {
    let are_missing = async || {
        let files = files.clone();
        blocking::run(move || files.first_missing().is_some())
            .await
            .unwrap_or(false)
    };
    // If the check times out, the disk is hanging rather than missing its files, which must not
    // prevent the node from stopping.
    if !timeout(DAMAGED_STOP_TIMEOUT, are_missing())
        .await
        .unwrap_or(false)
    {
        return;
    }

    log::error!(
        "{failure}. The node keeps serving the readable items, because the store's files were \
         removed or replaced. Do not stop it before you have copied those files from /proc/{}/fd",
        std::process::id()
    );
    while are_missing().await {
        job::next_second().await;
    }
}

/// Returns [`NodeError::Damaged`] if the store has found damage.
fn check_undamaged(damage: &watch::Receiver<Option<String>>) -> Result<(), NodeError> {
    let description = damage.borrow().clone();
    description.map_or(Ok(()), |description| Err(NodeError::Damaged(description)))
}

/// Returns [`NodeError::Damaged`] instead of `failure` if the store has found damage, because any
/// part that reads or writes the store can fail for that reason.
fn attribute_to_damage(failure: NodeError, damage: &watch::Receiver<Option<String>>) -> NodeError {
    match failure {
        // Keep these errors, because the process must not be restarted after them.
        NodeError::Duplicate { .. } | NodeError::Reverted(_) => failure,
        _ => check_undamaged(damage).err().unwrap_or(failure),
    }
}
