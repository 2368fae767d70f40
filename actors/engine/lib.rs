//! The engine of one node: all actors, started in order and connected to each other.
//!
//! ```text
//! start:  control ─▶ shards ─▶ membership ─▶ data loss detection ─▶ replication ─▶ anti-entropy, expiry ─▶ quotas
//! leave:  replication (drained) ─▶ membership ─▶ data loss detection
//! ```
//!
//! Before a node stops, it *leaves*: it finishes the requests that are under way, and tells its
//! peers, so that they do not take it for failed.
//!
//! The caller provides what lies underneath: stores, a transport, a clock and threads. The server
//! passes files and sockets, and tests pass memory. The checks for lost data and for quotas cannot
//! be left out, and are in place before the first request of a peer is served.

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

/// A node's running actors. Cheap to clone.
#[derive(Clone)]
pub struct Engine {
    /// Buckets, keys, permissions and the layout.
    pub control: Control,
    /// This node's replicas.
    pub shards: Shards,
    /// Reads and writes at a quorum.
    pub replicas: Replicas,
    /// Which nodes are up.
    pub membership: Membership,
    /// Whether this node has lost data.
    pub data_loss: DataLossStatus,
    pub entropy: AntiEntropy,
    pub tombstone_collector: Progress<CollectionProgress>,
    /// The deletion of expired values.
    pub expirer: Progress<ExpiryProgress>,
    /// The task that keeps data loss detection up to date.
    data_loss_task: AbortHandle,
    node: NodeId,
    background_thread: ArbiterHandle,
}

/// What a node has on its disk.
pub struct EngineStores {
    pub store: Arc<dyn Store>,
    /// The committer that commits to it.
    pub committer: CommitterHandle,
    /// The recent commits of the store, as the transport reports them to peers.
    pub positions: CommitPositions,
    /// The record of the node's earlier runs.
    pub incarnation: OpenedIncarnation,
}

/// A transport that has no link yet.
pub struct EngineTransport {
    /// Sends to other nodes.
    pub peers: Peers,
    /// This node, the number of this run, and the address at which peers reach it.
    pub own: MemberId,
    /// Makes the transport refuse nodes of other clusters.
    pub on_cluster: OnCluster,
}

/// What a node is configured with.
pub struct EngineSettings {
    /// The secret key to the node's id.
    pub node_key: [u8; 32],
    /// The source of all random numbers, including a new cluster's token key. It must be secret,
    /// and new at each start.
    pub seed: [u8; 32],
    /// What the node tells its peers about itself.
    pub about: About,
    /// Whether a new node must ask peers before it may assume that there is no cluster yet.
    pub has_peers: bool,
    /// The parameters of a first layout version that this node creates.
    pub first_parameters: LayoutParameters,
    /// The limits of items, and the delay of tombstone collection.
    pub limits: ShardLimits,
    /// The threads of the shards; at least one.
    pub shard_threads: Vec<ArbiterHandle>,
    /// The thread of anti-entropy, tombstone collection, expiry and purges, which block it with
    /// store reads.
    pub background_thread: ArbiterHandle,
}

/// A callback that receives the id and the active format version of the cluster, before each
/// snapshot of the control plane that has them.
pub type OnCluster = Box<dyn Fn(ClusterId, FormatVersion) + Send>;

/// The engine cannot start.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The store cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The control plane does not start.
    #[error(transparent)]
    Control(#[from] StartError),
}

impl Engine {
    /// Starts the actors, on the current arbiter unless `settings` names a thread for them. Start
    /// the transport afterwards, with the services that this returns.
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

        // No timeline is resumed: after a rollback its positions would be used twice.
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
        actix_rt::spawn(quotas.keep_refreshing(replicas.clone()));

        // What the node serves to its peers.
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

    /// Call it at the first start on a copy of the store, before the node serves. The copy is
    /// recorded in `dir` last, so a node that stops before that begins again.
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

    /// Finishes the writes that this node serves for others, and tells the peers that it stops.
    /// Close the transport afterwards. The actors end with their threads.
    pub async fn leave(&self) {
        self.replicas.drain().await;
        self.membership.leave().await;
        self.data_loss_task.abort();
    }
}

/// Tells the clock and the transport what they need to know of each snapshot.
fn follow_snapshots(node: NodeId, clock: ClusterClock, on_cluster: OnCluster) -> OnSnapshot {
    Box::new(move |snapshot| {
        // A node with a new disk serves as soon as it has the layout. If the other storage nodes'
        // clocks counted only later, it would date values by its own until then.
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

    // The call is repeated until the shards are reported, so one that fails or overlaps is dropped.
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
