//! The parts of a running node that the admin API reads.

use super::availability::Prober;
use super::certificates::Certificates;
use super::index::Index;
use super::rpc::Peering;
use super::sample::Sample;
use super::upkeep::Upkeep;
use super::variables::Variables;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use troupe_admin::model::FreeSpaceResp;
use troupe_base::job::{Progress, Stop};
use troupe_control::Control;
use troupe_control::membership::Membership;
use troupe_gateway::metrics::{CallMetrics, CountedPeers, Top};
use troupe_integrity::data_loss::DataLossStatus;
use troupe_replication::Replicas;
use troupe_replication::anti_entropy::Entropy;
use troupe_replication::anti_entropy::expiries::ExpiryProgress;
use troupe_replication::anti_entropy::tombstones::CollectionProgress;
use troupe_shard::Shards;
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::StoreStats;

/// A node's store and shards.
pub(super) struct StoreView {
    /// `metadata_dir`.
    pub(super) dir: PathBuf,
    pub(super) store: Arc<NodeStore>,
    pub(super) free_space: Sample<Option<FreeSpaceResp>>,
    /// The size of the store; `None` if it is unreadable.
    pub(super) tree: Sample<Option<StoreStats>>,
    pub(super) shards: Shards,
    pub(super) replicas: Replicas,
    pub(super) control: Control,
    pub(super) peering: Peering,
    pub(super) membership: Membership,
    pub(super) data_loss: DataLossStatus,
    pub(super) prober: Prober,
    pub(super) entropy: Entropy,
    pub(super) tombstone_collector: Progress<CollectionProgress>,
    pub(super) expirer: Progress<ExpiryProgress>,
    pub(super) variables: Variables,
    pub(super) upkeep: Upkeep,
    /// Set when clients can connect.
    pub(super) is_open: Arc<AtomicBool>,
    /// Set when the stop begins.
    pub(super) stop: Stop,
    /// Requests of clients.
    pub(super) calls: Arc<CallMetrics>,
    pub(super) top: Arc<Top>,
    pub(super) certificates: Certificates,
    /// Requests to other nodes.
    pub(super) rpc: Arc<CountedPeers>,
}

impl StoreView {
    pub(super) fn index(&self) -> Index {
        Index { replicas: self.replicas.clone(), control: self.control.clone() }
    }
}
