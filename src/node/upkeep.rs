//! Maintenance of a running node's stores: snapshots and repairs.

use super::backups::Backups;
use super::integrity::damaged_rows;
use super::integrity::repair::{RepairParts, Repairs};
use super::lanes::Lanes;
use tokio::runtime::Handle;
use troupe_actors::Engine;
use troupe_base::job::Stop;
use troupe_config::Config;
use troupe_store::lane::LaneHandle;

/// The maintenance tasks, as the admin API uses them.
pub(super) struct Upkeep {
    pub(super) backups: Backups,
    pub(super) repairs: Repairs,
    lanes: Vec<LaneHandle>,
}

impl Upkeep {
    /// Starts the tasks. Work in progress ends soon after `stop` begins.
    pub(super) fn start(config: &Config, engine: &Engine, lanes: &Lanes, stop: &Stop) -> Upkeep {
        let Engine { control, shards, replicas, .. } = engine.clone();
        let (dir, stores) = (&config.metadata_dir, &lanes.stores);
        let backups = Backups::new(&config.snapshots, dir, stores.clone(), stop.clone());
        if let Some(interval) = config.snapshots.interval {
            backups.keep_taking(interval);
        }
        let lanes: Vec<LaneHandle> = lanes.iter().map(|(_, lane)| lane.clone()).collect();
        let repairs = Repairs::start(RepairParts {
            metadata_dir: dir.clone(),
            stores: stores.clone(),
            lanes: lanes.clone(),
            shards,
            replicas,
            control,
            runtime: Handle::current(),
            stop: stop.clone(),
        });
        damaged_rows::keep_replacing(stores.clone(), repairs.clone());
        Upkeep { backups, repairs, lanes }
    }

    /// Bytes of batches that are queued for the disk.
    pub(super) fn lanes_waiting_bytes(&self) -> usize {
        self.lanes.iter().map(LaneHandle::waiting_bytes).sum()
    }
}
