//! The engine of one node: starts all actors in order, and connects them to each other.
//!
//! ```text
//! start:  control ─▶ shards ─▶ membership ─▶ data loss detection ─▶ replication ─▶ anti-entropy, expiry ─▶ quotas
//! leave:  replication (drained) ─▶ membership ─▶ data loss detection
//! ```
//!
//! Before a node stops, it *leaves*: it finishes the requests that are in flight and notifies its
//! peers, so that they do not consider it failed.
//!
//! The caller provides the underlying resources: stores, a transport, a clock and threads. The
//! server uses files and sockets, and tests use in-memory implementations. Data loss detection and
//! quota checks cannot be disabled, and are in place before the node serves the first request from
//! a peer.

mod future_dates;
pub mod last_time;
mod quotas;

use actix::ArbiterHandle;
use quotas::QuotaTracker;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use troupe_anti_entropy::{AntiEntropy, AntiEntropyParts, AntiEntropyService};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::format::ActiveFormat;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::job::Progress;
use troupe_causality::Timeline;
use troupe_control::layout::{CurrentLayout, Incarnation, LayoutParameters};
use troupe_control::{Control, ControlOptions, OnSnapshot, StartError};
use troupe_data_plane::Replicas;
use troupe_garbage_collection::expiries::{self, ExpiryProgress};
use troupe_garbage_collection::tombstones::{self, CollectionProgress, CollectorParts};
use troupe_integrity::data_loss::{self, DataLossStatus};
use troupe_integrity::{adoption, lost_revocations, store_identity};
use troupe_membership::incarnation::IncarnationHandle;
use troupe_membership::incarnation::actor::{CommitPositions, OpenedIncarnation};
use troupe_membership::{About, MemberId, Membership};
use troupe_shard::{MergeServer, ShardLimits, ShardParts, Shards};
use troupe_store::committer::CommitterHandle;
use troupe_store::{Snapshot, Store, StoreError};
use troupe_transactions::idempotency::keep_purging;
use troupe_transport::{Peers, Services, Subsystem};

/// The handles to a node's running actors. Cheap to clone.
#[derive(Clone)]
pub struct Engine {
    /// The control plane, which manages buckets, access keys, permissions and the layout.
    pub control: Control,
    /// The shard replicas that this node stores.
    pub shards: Shards,
    /// The data plane, which reads and writes items at a quorum of replicas.
    pub replicas: Replicas,
    /// The membership service, which tracks which nodes are up.
    pub membership: Membership,
    /// The status of data loss detection, which reports whether this node has lost data.
    pub data_loss: DataLossStatus,
    pub entropy: AntiEntropy,
    pub tombstone_collector: Progress<CollectionProgress>,
    /// The progress of the background task that deletes expired values.
    pub expirer: Progress<ExpiryProgress>,
    /// The handle that aborts the task that keeps data loss detection up to date. Used when the
    /// node leaves.
    data_loss_task: AbortHandle,
    node: NodeId,
    background_thread: ArbiterHandle,
}

/// The node's persistent state, which the caller opens and passes to [`Engine::start`].
pub struct EngineStores {
    pub store: Arc<dyn Store>,
    /// The handle to the committer, which commits all writes to `store`.
    pub committer: CommitterHandle,
    /// The positions of the store's recent commits. The transport reports them to peers, so that
    /// the peers can detect a rollback of this node's disk.
    pub positions: CommitPositions,
    /// The persistent record of the node's earlier runs, which data loss detection uses.
    pub incarnation: OpenedIncarnation,
}

/// The transport that the caller passes to [`Engine::start`]. It must not have connected to any
/// peer yet.
pub struct EngineTransport {
    /// The handle for sending messages to other nodes.
    pub peers: Peers,
    /// This node's identity: its node id, the number of this run of the process, and the address at
    /// which peers reach it.
    pub own: MemberId,
    /// The callback that tells the transport the cluster's id and format version, so that the
    /// transport can reject nodes of other clusters.
    pub on_cluster: OnCluster,
}

/// The configuration that the caller passes to [`Engine::start`].
pub struct EngineSettings {
    /// The node's secret key. The node id is the corresponding public key.
    pub node_key: [u8; 32],
    /// The seed for all random numbers of the engine, including the token key of a new cluster. It
    /// must be secret, and different at each start.
    pub seed: [u8; 32],
    /// The description of this node that the membership service sends to peers.
    pub about: About,
    /// Whether a cluster may already exist, for example because bootstrap peers are configured. If
    /// so, a new node must ask its peers before it may assume that there is no cluster yet.
    pub has_peers: bool,
    /// The parameters to use if this node creates the cluster's first layout version.
    pub first_parameters: LayoutParameters,
    /// The limits on items, and the delay before tombstones are collected.
    pub limits: ShardLimits,
    /// The threads on which the shard actors run. There must be at least one thread.
    pub shard_threads: Vec<ArbiterHandle>,
    /// The thread for anti-entropy, tombstone collection, expiry and purges. These tasks block the
    /// thread while they read the store.
    pub background_thread: ArbiterHandle,
}

/// A callback that receives the cluster's id and active format version. It is called before the
/// control plane publishes a snapshot, provided that the snapshot has a cluster id.
pub type OnCluster = Box<dyn Fn(ClusterId, FormatVersion) + Send>;

/// An error that prevents the engine from starting.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The control plane failed to start.
    #[error(transparent)]
    Control(#[from] StartError),
}

impl Engine {
    /// Starts all actors of the node. They run on the current arbiter, unless `settings` specifies
    /// a thread for them. Returns the engine, and the services that handle peers' requests. The
    /// caller must then start the transport with these services.
    pub async fn start(
        stores: EngineStores,
        transport: EngineTransport,
        clock: ClusterClock,
        settings: EngineSettings,
    ) -> Result<(Engine, Services), EngineError> {
        let EngineTransport {
            peers,
            own,
            on_cluster,
        } = transport;
        let node = own.node;
        let mut rng = StdRng::from_seed(settings.seed);

        // Always begin a new timeline (a new branch of the store's commit history). If an old
        // timeline were resumed after a rollback, its positions would be used twice.
        stores
            .store
            .timelines()
            .begin(Timeline::new(rng.next_u64()));
        let on_snapshot = follow_snapshots(node, clock.clone(), on_cluster);
        let control =
            start_control(node, &stores, &peers, on_snapshot, &settings, &mut rng).await?;

        let EngineStores {
            store,
            committer,
            positions,
            incarnation,
        } = stores;
        let quotas = QuotaTracker::new(node, control.clone(), Arc::clone(&store));
        let parts = ShardParts {
            node,
            peers: Arc::clone(&peers),
            clock: clock.clone(),
            limits: settings.limits,
            store,
            committer,
            threads: settings.shard_threads.clone(),
            may_vote: data_loss::may_vote(node, control.clone(), incarnation.handle()),
            may_read: data_loss::may_read(node, control.clone(), incarnation.handle()),
            quotas: quotas.lookup(),
        };
        let shards = Shards::start(parts, &mut rng)?;

        let about = settings.about.clone();
        let seed = rng.next_u64();
        let (membership, membership_service) = Membership::start(
            Arc::clone(&peers),
            own,
            about,
            seed,
            clock,
            incarnation.handle(),
        );
        let (replicas, replica_service) = Replicas::new(
            node,
            shards.clone(),
            Arc::clone(&peers),
            current_layout(&control),
            active_format(&control),
        );

        let decision = incarnation.handle();
        let data_loss = DataLossStatus::new(
            Arc::clone(replicas.router()),
            control.clone(),
            decision.clone(),
        );
        let forwarding = data_loss
            .start(incarnation, Arc::clone(&peers), positions)
            .await;
        let data_loss_task = actix_rt::spawn(forwarding).abort_handle();

        // Background work.
        let thread = &settings.background_thread;
        let expirer = expiries::start(shards.clone(), thread);
        let (entropy, entropy_service) = start_entropy(
            replicas.clone(),
            control.clone(),
            decision,
            peers,
            rng.next_u64(),
            thread,
        )?;
        let delay = Duration::from_millis(settings.limits.tombstone_delay_ms);
        let tombstone_collector = tombstones::start(
            CollectorParts {
                node,
                shards: shards.clone(),
                layout: current_layout(&control),
                delay,
            },
            thread,
        );
        thread.spawn(keep_purging(shards.clone()));
        actix_rt::spawn(replicas.clone().keep_revocations_fresh());
        actix_rt::spawn(lost_revocations::revoke_after_rollbacks(
            Arc::clone(replicas.router()),
            control.clone(),
        ));
        actix_rt::spawn(adoption::after_comparisons(
            Arc::clone(replicas.router()),
            entropy.clone(),
        ));
        actix_rt::spawn(data_loss.clone().accept_shared_losses(entropy.clone()));
        actix_rt::spawn(quotas.keep_refreshing(replicas.clone()));

        // The services that handle peers' requests.
        let roles = control.clone();
        let committer = shards.committer().clone();
        let replica_nodes = control.clone();
        let holds = Arc::new(move |shard| replica_nodes.snapshot().layout.keeps(node, shard));
        let services = Services::default()
            .trusting(move |peer| roles.trusts(peer))
            .with_disk_health(move || committer.health())
            .with(Subsystem::Control, control.service())
            .with(Subsystem::Replication, Arc::new(replica_service))
            .with(Subsystem::Membership, Arc::new(membership_service))
            .with(
                Subsystem::Merge,
                Arc::new(MergeServer::new(shards.clone(), holds)),
            )
            .with(Subsystem::AntiEntropy, Arc::new(entropy_service));

        let engine = Engine {
            control,
            shards,
            replicas,
            membership,
            data_loss,
            entropy,
            tombstone_collector,
            expirer,
            data_loss_task,
            node,
            background_thread: settings.background_thread,
        };
        Ok((engine, services))
    }

    /// Starts a background check for revocations that may be missing because the store was copied
    /// or restored. Call this at the first start on such a store, before the node serves requests.
    ///
    /// The node rejects temporary credentials until the check ends. The check revokes all earlier
    /// temporary credentials, unless peers confirm that no revocation is missing. The store's new
    /// identity is saved in `dir` only afterwards, so a node that stops earlier repeats the check
    /// at its next start.
    pub fn review_copy(&self, dir: PathBuf) {
        let data_loss = self.data_loss.clone();
        let router = Arc::clone(self.replicas.router());
        router.history().set_unconfirmed_copy(true);

        let review = async move {
            data_loss.review_copy().await;
            store_identity::record(&dir);
            router.history().set_unconfirmed_copy(false);
        };
        actix_rt::spawn(self.replicas.clone().distrust_revocations_during(review));
    }

    /// Prepares a graceful shutdown: finishes the writes that this node is serving for other nodes,
    /// and tells the peers that the node is stopping. Close the transport afterwards. The actors
    /// keep running until their threads end.
    pub async fn leave(&self) {
        self.replicas.drain().await;
        self.membership.leave().await;
        self.data_loss_task.abort();
    }
}

/// Returns the callback for new control-plane snapshots. The callback tells `clock` which peers are
/// storage nodes, and passes the cluster's id and format version to `on_cluster`.
fn follow_snapshots(node: NodeId, clock: ClusterClock, on_cluster: OnCluster) -> OnSnapshot {
    Box::new(move |snapshot| {
        // A node with a new disk serves requests as soon as it has the layout. The cluster time
        // must include the other storage nodes' clocks by then, or the node would timestamp values
        // using only its own clock.
        let storage_nodes = snapshot.layout.version().storage_nodes();
        clock.set_peers(storage_nodes.into_iter().filter(|peer| *peer != node));

        if let Some(cluster) = snapshot.cluster {
            on_cluster(cluster, snapshot.format.active);
        }
    })
}

async fn start_control(
    node: NodeId,
    stores: &EngineStores,
    peers: &Peers,
    on_snapshot: OnSnapshot,
    settings: &EngineSettings,
    rng: &mut StdRng,
) -> Result<Control, EngineError> {
    let EngineStores {
        store, committer, ..
    } = stores;
    let rows = store.snapshot()?.control()?;
    let options = ControlOptions {
        node,
        node_key: settings.node_key,
        first_parameters: settings.first_parameters.clone(),
        token_key: rng.random(),
        incarnation: Incarnation((stores.positions)().id),
        has_peers: settings.has_peers,
    };
    Ok(Control::start(
        &rows,
        committer.clone(),
        Arc::clone(peers),
        on_snapshot,
        options,
    )
    .await?)
}

fn start_entropy(
    replicas: Replicas,
    control: Control,
    incarnation: IncarnationHandle,
    peers: Peers,
    boot: u64,
    thread: &ArbiterHandle,
) -> Result<(AntiEntropy, AntiEntropyService), StoreError> {
    let layout = current_layout(&control);
    let invalidated_by = Arc::new(move || incarnation.status().answered.clone());
    let node = replicas.router().node();
    let shards = replicas.router().shards().clone();

    // Anti-entropy repeats the call until the shards are recorded as synced, so a call that fails
    // or overlaps with another call can be dropped.
    let reporting = Arc::new(tokio::sync::Mutex::new(()));
    let on_synced = Arc::new(move |version, synced| {
        let Ok(guard) = Arc::clone(&reporting).try_lock_owned() else {
            return;
        };
        let control = control.clone();
        let router = Arc::clone(replicas.router());
        actix_rt::spawn(async move {
            if adoption::after_sync(&router, version, &synced).await {
                control.synced(version, synced).await;
            }
            drop(guard);
        });
    });

    AntiEntropy::start(
        AntiEntropyParts {
            node,
            boot,
            shards,
            peers,
            layout,
            invalidated_by,
            on_synced,
        },
        thread,
    )
}

fn current_layout(control: &Control) -> CurrentLayout {
    let control = control.clone();
    Arc::new(move || control.snapshot().layout.clone())
}

fn active_format(control: &Control) -> ActiveFormat {
    let control = control.clone();
    Arc::new(move || control.snapshot().format.active)
}
