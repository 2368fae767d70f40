//! One partition, held against its rows.

use super::{Kind, NAMED_MAX, Parts, Run, Shared};
use std::ops::ControlFlow;
use std::sync::{Arc, PoisonError};
use tokio::sync::mpsc;
use troupe_actors::ids::{Partition, PartitionHash, ShardIndex, SortKey};
use troupe_actors::limits::AUDIT_STEP_BYTES;
use troupe_actors::store::Write;
use troupe_actors::store::integrity::audit::{AuditReport, AuditStep, PartitionAudit};
use troupe_actors::store::journalled::NodeStore;
use troupe_actors::store::lane::{BatchId, Owner, Persist, PersistError};

impl Run<'_> {
    /// Corrects what a partition is kept with, and heals its damaged items.
    pub(super) fn partition(
        &mut self,
        kind: Kind,
        store: &NodeStore,
        partition: PartitionHash,
    ) -> Result<ControlFlow<()>, String> {
        let Shared { alone, parts: Parts { runtime, shards, .. }, .. } = self.shared;
        let _alone = alone.lock().unwrap_or_else(PoisonError::into_inner);
        runtime.block_on(shards.look_through(partition.shard()));
        let mut is_healed = false;
        loop {
            let audit = match self.audit(store, partition)? {
                ControlFlow::Continue(Some(audit)) => audit,
                ControlFlow::Continue(None) => return Ok(ControlFlow::Continue(())),
                ControlFlow::Break(()) => return Ok(ControlFlow::Break(())),
            };
            if !audit.damaged.is_empty() && !is_healed {
                is_healed = true;
                let names = &audit.stored.partition;
                let healed = audit.damaged.iter().filter(|sort_key| self.heal(kind, names, sort_key)).count();
                if healed > 0 {
                    // What the damaged rows had counted for is still in the partition's counters.
                    continue;
                }
            }
            if let Some(write) = audit.correction() {
                if audit.lacks_rows() {
                    self.distrust(partition.shard())?;
                }
                self.correct(partition.shard(), write).map_err(|error| error.to_string())?;
                self.shared.progress().corrected += 1;
            }
            return Ok(ControlFlow::Continue(()));
        }
    }

    /// What the rows of a partition come to; nothing if it has none.
    fn audit(
        &mut self,
        store: &NodeStore,
        partition: PartitionHash,
    ) -> Result<ControlFlow<(), Option<AuditReport>>, String> {
        // One that is written to all the while is read at once, and paid for afterwards.
        for step_bytes in [AUDIT_STEP_BYTES, AUDIT_STEP_BYTES, usize::MAX] {
            let mut audit = PartitionAudit::new(partition);
            loop {
                let step = store.snapshot().and_then(|snapshot| audit.step(&snapshot, step_bytes));
                let AuditStep { bytes, is_done } = step.map_err(|error| error.to_string())?;
                if self.spend(bytes).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                if is_done {
                    break;
                }
            }
            if audit.is_consistent() {
                return Ok(ControlFlow::Continue(audit.finish()));
            }
        }
        Ok(ControlFlow::Continue(None))
    }

    /// Whether the item is intact now.
    fn heal(&self, kind: Kind, partition: &Partition, sort_key: &SortKey) -> bool {
        let outcome = match kind {
            Kind::Scrub => {
                let healed = self.shared.parts.replicas.replace_damaged_row(partition, sort_key);
                self.shared.parts.runtime.block_on(healed).map_err(|error| error.to_string())
            }
            Kind::Recount | Kind::Compact => Err("a scrub replaces it".to_owned()),
        };
        let Partition { bucket, key, .. } = partition;
        let name = format!("item {:?} of partition {:?} in bucket {bucket}", sort_key.as_str(), key.as_str());
        let mut progress = self.shared.progress();
        progress.damaged += 1;
        match &outcome {
            Ok(()) => {
                log::warn!("{name} was damaged on the disk, and is replaced by what the other replicas hold");
                progress.healed += 1;
            }
            Err(reason) => {
                log::error!("{name} is damaged on the disk: {reason}");
                if progress.left.len() < NAMED_MAX {
                    progress.left.push(format!("{name}: {reason}"));
                }
            }
        }
        outcome.is_ok()
    }

    /// Rows may be gone of which the shard's clock says that they were stored here: other replicas would take them for deleted.
    fn distrust(&mut self, shard: ShardIndex) -> Result<(), String> {
        let Parts { control, shards, runtime, .. } = &self.shared.parts;
        if self.distrusted == Some(shard) || control.snapshot().layout.holders(shard).len() <= 1 {
            return Ok(());
        }
        self.distrusted = Some(shard);
        log::warn!("shard {} lacks rows: it is compared with its other replicas", shard.index());
        runtime.block_on(shards.distrust(shard)).map_err(|error| error.to_string())
    }

    fn correct(&self, shard: ShardIndex, write: Write) -> Result<(), PersistError> {
        let lane = &self.shared.parts.lanes[self.shared.parts.stores.lane_of(shard)];
        let (done, mut answered) = mpsc::unbounded_channel();
        self.shared.parts.runtime.block_on(async {
            let permit = lane.reserve_next(write.bytes()).await.map_err(|_| PersistError::Stopping)?;
            // It builds on nothing: a batch by itself under a fence of its own.
            let (owner, fence, batch) = (Owner::Repair, lane.fresh_fence(), BatchId(0));
            let persist = Persist { owner, fence, batch, writes: vec![write], permit, done: Arc::new(done) };
            lane.send(persist).map_err(|_| PersistError::Stopping)?;
            answered.recv().await.map_or(Err(PersistError::Stopping), |persisted| persisted.outcome)
        })
    }
}
