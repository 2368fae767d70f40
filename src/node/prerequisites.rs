//! What a node reads and checks before it starts anything: its settings, its identity and the
//! history of its store.

use super::identity::{self, Identity, IdentityError};
use super::maintenance::{self, BackupSettings};
use super::salvages::Salvages;
use super::servers::Certificates;
use super::threads::ThreadCounts;
use super::{NodeError, known_peers, new_cluster, replacement, reverted};
use std::path::Path;
use troupe_config::{Config, ListenAddr};
use troupe_control::store_owner;
use troupe_garage::GarageAdmin;
use troupe_gateway::edge::ConnectionLimits;
use troupe_integrity::store_identity::{self, StoreOrigin};
use troupe_store::Snapshot;
use troupe_store::journalled::NodeStore;

/// The settings and resources that a node reads and validates before it opens its store.
pub(super) struct Prerequisites<'c> {
    pub(super) identity: Identity,
    pub(super) k2v_addr: &'c ListenAddr,
    pub(super) certificates: Certificates,
    pub(super) backup: Option<BackupSettings>,
    pub(super) garage: Option<GarageAdmin>,
    pub(super) connection_limits: ConnectionLimits,
    /// Whether the store existed before this start.
    had_store: bool,
    origin: StoreOrigin,
}

/// What happened to the store before this start.
pub(super) struct StoreHistory {
    pub(super) origin: StoreOrigin,
    /// Whether the store already records this node as its owner.
    pub(super) has_owner: bool,
    /// See [`Node::may_found_cluster`](super::Node::may_found_cluster).
    pub(super) may_found_cluster: bool,
    pub(super) salvages: Salvages,
}

impl Prerequisites<'_> {
    /// Checks the settings and `metadata_dir`, and creates the node's identity if it is missing.
    /// Call this before opening the store, because opening creates a missing store.
    pub(super) fn check(config: &Config) -> Result<Prerequisites<'_>, NodeError> {
        // All settings are checked before anything is written.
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

        Ok(Prerequisites {
            identity,
            k2v_addr,
            certificates,
            backup,
            garage,
            connection_limits,
            had_store: store_identity::has_store(dir),
            origin: store_identity::origin(dir),
        })
    }

    /// Checks that the open `store` does not belong to another node, and returns its history. If
    /// the store is new, records that in `dir`.
    pub(super) fn adopt_store(
        &self,
        dir: &Path,
        store: &NodeStore,
    ) -> Result<StoreHistory, NodeError> {
        let node = self.identity.node;
        let stored_owner = store_owner(&store.snapshot()?.control()?)?;
        if let Some(owner) = stored_owner.filter(|owner| *owner != node) {
            let path = dir.to_owned();
            return Err(IdentityError::OtherOwner { path, owner, node }.into());
        }

        if !self.had_store {
            store_identity::record(dir);
            known_peers::forget_ping_counts(dir).map_err(|source| NodeError::MetadataDir {
                path: dir.to_owned(),
                source,
            })?;
        }
        Ok(StoreHistory {
            origin: self.origin,
            has_owner: stored_owner.is_some(),
            may_found_cluster: !replacement::has_happened(dir)?,
            salvages: Salvages::read(dir),
        })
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
