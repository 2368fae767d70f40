//! Maintenance of a running node's store: backups, snapshots, repairs, and following a Garage.

use super::NodeError;
use super::backup::BackupSettings;
use super::lane::Lane;
use super::snapshots::Snapshots;
use tokio::runtime::Handle;
use troupe_actors::Engine;
use troupe_backup::{BackupService, BackupStatus};
use troupe_base::ids::NodeId;
use troupe_base::job::{Progress, Stop};
use troupe_config::Config;
use troupe_garage::{GarageAdmin, GarageService};
use troupe_integrity::repair::{RepairParts, Repairs};

/// The maintenance tasks, as the admin API uses them.
pub(super) struct Upkeep {
    pub(super) backup_service: BackupService,
    /// `None` without a continuous backup.
    pub(super) backup: Option<Progress<BackupStatus>>,
    /// Ends it. That comes later than the rest, because other nodes take over only when this one has left.
    pub(super) backup_stop: Stop,
    pub(super) garage: GarageService,
    pub(super) snapshots: Snapshots,
    pub(super) repairs: Repairs,
}

impl Upkeep {
    /// Starts the tasks. Work in progress ends soon after `stop` begins.
    pub(super) fn start(
        config: &Config,
        backup: Option<BackupSettings>,
        followed: Option<GarageAdmin>,
        node: NodeId,
        engine: &Engine,
        lane: &Lane,
        stop: &Stop,
    ) -> Result<Upkeep, NodeError> {
        let Engine { control, shards, replicas, .. } = engine.clone();
        let backup_service = BackupService { node, replicas: replicas.clone(), control: control.clone() };
        let backup_stop = Stop::default();
        let backup =
            backup.map(|backup| backup.start(backup_service.clone(), backup_stop.clone())).transpose()?;
        let garage = GarageService::new(control.clone());
        if let Some(followed) = followed {
            super::garage::follow(followed, garage.clone(), stop.clone())?;
        }
        let (dir, store) = (&config.metadata_dir, &lane.store);
        let snapshots = Snapshots::new(&config.snapshots, dir, store.clone(), stop.clone());
        if let Some(interval) = config.snapshots.interval {
            snapshots.keep_taking(interval);
        }
        let repairs = Repairs::start(RepairParts {
            metadata_dir: dir.clone(),
            store: store.clone(),
            lane: lane.handle.clone(),
            shards,
            replicas,
            control,
            runtime: Handle::current(),
            stop: stop.clone(),
        });
        Ok(Upkeep { backup_service, backup, backup_stop, garage, snapshots, repairs })
    }
}
