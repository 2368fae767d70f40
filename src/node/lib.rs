//! A running node: the files, sockets, threads and signal handling around its [`Engine`]. The parts
//! start and stop in this order:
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
mod removed;
mod replacement;
mod reverted;
mod rpc;
mod running_node;
mod salvages;
mod servers;
mod signals;
mod snapshots;
mod store_files;
mod stored_data;
mod threads;
mod variables;

use actix::Arbiter;
use admin::{AdminParts, AdminServers};
use availability::Prober;
use committer::Committer;
use disk::Disk;
use identity::{Identity, IdentityError};
use maintenance::{BackupSettings, Maintenance};
use operator::OperatorService;
use parts::{NodeParts, Sample};
use rpc::Rpc;
use salvages::Salvages;
use servers::{Certificates, K2vPort, UnopenedPort};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use store_files::StoreFiles;
use stored_data::ClusterData;
use threads::ThreadCounts;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use troupe_admin::Build;
use troupe_admin::finish_abandoned_deletions;
use troupe_admin::health::config_mismatches;
use troupe_base::blocking;
use troupe_base::ids::NodeId;
use troupe_base::job::{self, Progress, Stop};
use troupe_base::machine::memory_limit_bytes;
use troupe_base::wake::batch_wakes;
use troupe_config::{Config, ListenAddr};
use troupe_control::layout::LayoutParameters;
use troupe_control::{Control, record_store_owner, store_owner};
use troupe_engine::last_time::{self, TimeSaver};
use troupe_engine::{Engine, EngineSettings, EngineStores};
use troupe_garage::GarageAdmin;
use troupe_gateway::budget::memory_warning;
use troupe_gateway::edge::ConnectionLimits;
use troupe_gateway::http::server;
use troupe_gateway::http::server::{K2vParts, K2vServer, K2vStop};
use troupe_gateway::metrics::{CallMetrics, Top};
use troupe_gateway::watchdog::Beats;
use troupe_integrity::store_identity::{self, StoreOrigin};
use troupe_membership::About;
use troupe_membership::incarnation::actor::OpenedIncarnation;
use troupe_shard::ShardLimits;
use troupe_store::committer::actor::OnBroken;
use troupe_store::journalled::NodeStore;
use troupe_store::salvage;
use troupe_store::{CommitError, Snapshot};
use troupe_transport::{Environment, Subsystem};
use variables::Variables;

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

/// The settings and resources that a node reads and validates before it opens its store.
struct Prerequisites<'c> {
    identity: Identity,
    stop_signals: StopSignals,
    k2v_addr: &'c ListenAddr,
    certificates: Certificates,
    backup: Option<BackupSettings>,
    garage: Option<GarageAdmin>,
    connection_limits: ConnectionLimits,
    /// Whether the store existed before this start.
    had_store: bool,
    origin: StoreOrigin,
}

/// The threads on which the engine runs, in addition to the thread that starts the node.
struct EngineThreads {
    shards: Vec<Arbiter>,
    anti_entropy: Arbiter,
}

impl Node {
    /// Starts a node in the current actix system, but does not open its K2V port. Clients cannot
    /// connect until [`Node::serve`] is called, so the caller can provision the node first.
    ///
    /// # Errors
    /// [`NodeError::Damaged`] if the store has detected damage since it was opened, and
    /// [`NodeError::Interrupted`] if a stop signal arrived while the store was being opened.
    pub async fn prepare(config: &Config, build: Build) -> Result<Node, NodeError> {
        // All settings are checked before anything is written.
        let mut stop_signals = StopSignals::listen()?;
        let k2v_addr = config.k2v.bind_addr.as_ref().ok_or(NodeError::NoK2vAddr)?;
        let certificates = Certificates::read(config)?;
        let backup = BackupSettings::read(config)?;
        let garage = maintenance::followed_garage(config)?;
        let connection_limits =
            ConnectionLimits::make(config.connections_max, more_threads(config))?;

        let dir = &config.metadata_dir;
        new_cluster::check_finished(dir)?;
        let identity = identity::establish(config)?;
        reverted::check(dir)?;

        // Check this first, because opening creates the store if it is missing.
        let had_store = store_identity::has_store(dir);
        let origin = store_identity::origin(dir);
        let store =
            opening::open_store(config, &certificates, connection_limits, &mut stop_signals);
        let store = Arc::new(store.await?);

        let prerequisites = Prerequisites {
            identity,
            stop_signals,
            k2v_addr,
            certificates,
            backup,
            garage,
            connection_limits,
            had_store,
            origin,
        };
        let damage = store.tree().damage();
        Node::start(config, build, prerequisites, store)
            .await
            .map_err(|failure| attribute_to_damage(failure, &damage))
    }

    /// Starts everything that depends on the open store.
    async fn start(
        config: &Config,
        build: Build,
        prerequisites: Prerequisites<'_>,
        store: Arc<NodeStore>,
    ) -> Result<Node, NodeError> {
        let Prerequisites {
            identity,
            stop_signals,
            k2v_addr,
            certificates,
            backup,
            garage,
            connection_limits,
            had_store,
            origin,
        } = prerequisites;
        let dir = &config.metadata_dir;
        let id = identity.node;
        let stored_owner = store_owner(&store.snapshot()?.control()?)?;
        if let Some(owner) = stored_owner.filter(|owner| *owner != id) {
            let path = dir.clone();
            return Err(IdentityError::OtherOwner {
                path,
                owner,
                node: id,
            }
            .into());
        }
        if !had_store {
            store_identity::record(dir);
            known_peers::forget_ping_counts(dir).map_err(|source| NodeError::MetadataDir {
                path: dir.clone(),
                source,
            })?;
        }

        let beats = Beats::default();
        let may_found_cluster = !replacement::has_happened(dir)?;
        let salvages = Salvages::read(dir);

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
        let watching = disk.watch(dir, &committer);
        let mut rpc = Rpc::bind(config, &identity, &committer.store, disk.clone())?;

        let stores = engine_stores(dir, origin, &committer, &rpc)?;
        let threads = EngineThreads::start(config, &beats)?;
        let clock = last_time::resumed_clock(dir);
        let settings = engine_settings(config, build, &identity, &threads, may_found_cluster);
        let configured = settings.first_parameters.clone();
        let (engine, services) =
            Engine::start(stores, rpc.transport(id), clock.clone(), settings).await?;
        let Engine {
            control,
            shards,
            replicas,
            ..
        } = engine.clone();

        if stored_owner.is_none() {
            record_store_owner(committer.handle.clone(), id).await?;
        }
        log_warnings(&control, &configured);

        let time_saver = TimeSaver::start(dir, clock);
        if origin != StoreOrigin::Own {
            engine.review_copy(dir.clone());
        }

        // Start the background tasks, and build the parts through which the admin API observes
        // them.
        let stop = Stop::default();
        let metrics = Arc::new(CallMetrics::default());
        let maintenance =
            Maintenance::start(config, backup, garage, id, &engine, &committer, &stop)?;
        let is_open = Arc::new(AtomicBool::new(false));
        let backup_stop = maintenance.backup_stop.clone();
        let prober = Prober {
            node: id,
            control: control.clone(),
            shards,
            disk,
            rpc: rpc.counted.clone(),
            latest: Progress::default(),
        };
        let top = Arc::new(Top::default());
        let backups = maintenance.backup_service.clone();
        let data = Arc::new(ClusterData {
            replicas: replicas.clone(),
            control: control.clone(),
            backups,
        });
        let node = Arc::new(NodeParts {
            dir: dir.clone(),
            store: committer.store.clone(),
            free_space: Sample::default(),
            tree: Sample::default(),
            engine: engine.clone(),
            peering: rpc.peering(),
            prober: prober.clone(),
            variables: Variables::start(dir, engine.entropy.clone(), maintenance.repairs.clone()),
            maintenance,
            salvages: salvages.clone(),
            is_open: Arc::clone(&is_open),
            stop: stop.clone(),
            calls: Arc::clone(&metrics),
            certificates: certificates.clone(),
        });

        actix_rt::spawn(moved_back::watch(engine.clone()));
        actix_rt::spawn(salvages.clean_up_after_recovery(engine.clone(), prober.clone()));
        actix_rt::spawn(finish_abandoned_deletions(control.clone(), data.clone()));
        actix_rt::spawn(Arc::clone(&metrics.activity).keep_closing_minutes());

        let parts = AdminParts {
            node,
            data,
            build,
            rpc_addr: rpc.addr,
            top: Arc::clone(&top),
        };
        // The admin servers accept their first call only when this task yields, which is after the
        // transport has started.
        let admin = AdminServers::start(config, parts, connection_limits, &failures)?;
        rpc.start(
            id,
            &engine,
            services.with(
                Subsystem::Operator,
                Arc::new(OperatorService(admin.api.clone())),
            ),
            may_found_cluster,
        )?;

        // The K2V port is only reserved here. `serve` opens it.
        let capacity = connection_limits.k2v();
        let disk = prober.disk.clone();
        let parts = K2vParts {
            replicas,
            control: control.clone(),
            is_disk_stuck: Arc::new(move || disk.is_stuck()),
            capacity,
            beats: beats.clone(),
            metrics,
            top,
            certificate: certificates.k2v.clone(),
        };
        let k2v = server::bind(k2v_addr, config, parts).map_err(|source| NodeError::Bind {
            what: "K2V API",
            addr: k2v_addr.to_string(),
            source,
        })?;
        let K2vServer {
            addrs,
            server,
            gate,
            stop: k2v,
        } = k2v;

        let bound = addrs.first().copied();
        if let Some(addr) = bound {
            admin.set_k2v_addr(addr, certificates.k2v.is_some());
        }
        let k2v_text = bound.map_or_else(|| k2v_addr.to_string(), |addr| addr.to_string());
        let line = format!(
            "node {id} started: K2V API on {k2v_text}, RPC on {}",
            rpc.addr
        );
        let outlived = rpc.end_if_outlived(dir, failures.clone());
        Ok(Node {
            id,
            k2v_addr: bound,
            admin_addr: admin.addr,
            control,
            may_found_cluster,
            stop_signals,
            engine,
            threads,
            committer,
            rpc,
            admin,
            k2v,
            k2v_port: K2vPort::new(UnopenedPort {
                server,
                gate,
                line,
                is_open,
                failures,
            }),
            prober,
            watches: [watching, outlived],
            time_saver,
            failed,
            beats,
            certificates,
            stop,
            backup_stop,
            stop_delay: config.stop_delay,
        })
    }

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

/// Logs a warning for each configured setting that the layout overrides, and a warning if the node
/// has too little memory.
fn log_warnings(control: &Control, configured: &LayoutParameters) {
    let mut warnings = config_mismatches(control.snapshot().layout.version(), configured);
    warnings.extend(memory_warning(memory_limit_bytes()));
    for warning in warnings {
        log::warn!("{warning}");
    }
}

/// Returns the number of extra workers for which file descriptors must be reserved: the HTTP and
/// shard threads beyond the first of each kind, plus an allowance for backups and for following
/// Garage if they are configured.
fn more_threads(config: &Config) -> usize {
    let ThreadCounts { http, shards } = ThreadCounts::of(config);
    http + shards - 2
        + config
            .backup
            .as_ref()
            .map_or(0, |_| maintenance::BACKUP_WORKERS_OF_DESCRIPTORS)
        + config
            .garage
            .as_ref()
            .map_or(0, |_| maintenance::GARAGE_WORKERS_OF_DESCRIPTORS)
}

impl EngineThreads {
    fn start(config: &Config, beats: &Beats) -> Result<EngineThreads, NodeError> {
        let workers = ThreadCounts::of(config).shards;
        let shards = (0..workers)
            .map(|_| critical::arbiter(beats, "shards"))
            .collect::<Result<Vec<_>, _>>()?;
        shards
            .iter()
            .for_each(|arbiter| _ = arbiter.spawn(batch_wakes()));
        Ok(EngineThreads {
            shards,
            anti_entropy: critical::arbiter(beats, "anti-entropy")?,
        })
    }
}

/// Builds the engine's handles to the store and the committer, and opens the node's incarnation
/// record.
///
/// Opening the record saves that the node is verifying its data, so this must be called before any
/// commit.
fn engine_stores(
    dir: &Path,
    origin: StoreOrigin,
    committer: &Committer,
    rpc: &Rpc,
) -> Result<EngineStores, NodeError> {
    let store = Arc::clone(&committer.store);
    let positions = Arc::new(move || Environment {
        id: store.environment_number(),
        sequence: store.last_commit().sequence,
    });
    let incarnation =
        OpenedIncarnation::open(dir, positions(), origin, rpc.boot(), rand::random())?;
    Ok(EngineStores {
        store: Arc::clone(&committer.store) as _,
        committer: committer.handle.clone(),
        positions,
        incarnation,
    })
}

fn engine_settings(
    config: &Config,
    build: Build,
    identity: &Identity,
    threads: &EngineThreads,
    may_found_cluster: bool,
) -> EngineSettings {
    let hostname = troupe_admin::hostname();
    EngineSettings {
        node_key: identity.key,
        seed: rand::random(),
        about: About {
            version: build.to_string(),
            hostname,
        },
        has_peers: !config.rpc.bootstrap_peers.is_empty() || !may_found_cluster,
        first_parameters: admin::parameters(config),
        limits: ShardLimits {
            concurrent_values_max: config.requests.concurrent_values_max,
            item_bytes_max: config.requests.item_bytes_max,
            tombstone_delay_ms: u64::try_from(config.requests.tombstone_delay.as_millis())
                .unwrap_or(u64::MAX),
            ..ShardLimits::default()
        },
        shard_threads: threads.shards.iter().map(Arbiter::handle).collect(),
        background_thread: threads.anti_entropy.handle(),
    }
}
