//! Maintenance of a running node's stores: snapshots, quotas and repairs.

use super::backups::Backups;
use super::data_loss::ShardsOfNode;
use super::lanes::Lanes;
use super::repair::{RepairParts, Repairs};
use super::totals::TotalsCollector;
use super::{damaged_rows, quotas, row_check};
use crate::config::Config;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::runtime::Handle;
use troupe_actors::replication::Replicas;
use troupe_actors::store::lane::LaneHandle;
use troupe_actors::transport::Peers;

/// The maintenance tasks, as the admin API uses them.
pub(super) struct Upkeep {
    pub(super) backups: Backups,
    pub(super) totals: TotalsCollector,
    pub(super) repairs: Repairs,
    lanes: Vec<LaneHandle>,
}

impl Upkeep {
    /// Starts the tasks. Work in progress ends soon after `is_leaving` is set.
    pub(super) fn start(
        config: &Config,
        of_node: ShardsOfNode,
        lanes: &Lanes,
        replicas: &Replicas,
        peers: Peers,
        is_leaving: &Arc<AtomicBool>,
    ) -> Upkeep {
        let ShardsOfNode { node, control, shards } = of_node;
        let (dir, stores) = (&config.metadata_dir, &lanes.stores);
        let backups = Backups::new(&config.snapshots, dir, stores.clone(), Arc::clone(is_leaving));
        if let Some(interval) = config.snapshots.interval {
            backups.keep_taking(interval);
        }
        row_check::verify_all_shards(shards.clone());
        let totals = TotalsCollector { node, control: control.clone(), shards: shards.clone(), peers };
        quotas::hold_to(totals.clone());
        let lanes: Vec<LaneHandle> = lanes.iter().map(|(_, lane)| lane.clone()).collect();
        let repairs = Repairs::start(RepairParts {
            metadata_dir: dir.clone(),
            stores: stores.clone(),
            lanes: lanes.clone(),
            shards,
            replicas: replicas.clone(),
            control,
            runtime: Handle::current(),
            is_leaving: Arc::clone(is_leaving),
        });
        damaged_rows::keep_replacing(stores.clone(), repairs.clone());
        Upkeep { backups, totals, repairs, lanes }
    }

    /// Bytes of batches that are queued for the disk.
    pub(super) fn lanes_waiting_bytes(&self) -> usize {
        self.lanes.iter().map(LaneHandle::waiting_bytes).sum()
    }
}
