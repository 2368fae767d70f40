//! Maintenance of a running node's store: snapshots and repairs.

use super::backups::Backups;
use super::integrity::damaged_rows;
use super::integrity::repair::{RepairParts, Repairs};
use super::lane::Lane;
use tokio::runtime::Handle;
use troupe_actors::Engine;
use troupe_base::job::Stop;
use troupe_config::Config;

/// The maintenance tasks, as the admin API uses them.
pub(super) struct Upkeep {
    pub(super) backups: Backups,
    pub(super) repairs: Repairs,
}

impl Upkeep {
    /// Starts the tasks. Work in progress ends soon after `stop` begins.
    pub(super) fn start(config: &Config, engine: &Engine, lane: &Lane, stop: &Stop) -> Upkeep {
        let Engine { control, shards, replicas, .. } = engine.clone();
        let (dir, store) = (&config.metadata_dir, &lane.store);
        let backups = Backups::new(&config.snapshots, dir, store.clone(), stop.clone());
        if let Some(interval) = config.snapshots.interval {
            backups.keep_taking(interval);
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
        damaged_rows::keep_replacing(store.clone(), repairs.clone());
        Upkeep { backups, repairs }
    }
}
