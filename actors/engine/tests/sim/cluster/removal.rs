//! Removal of rows: those of a dropped shard, and collected tombstones.

use super::invariants::context;
use super::lane::Change;
use super::shards::Origin;
use super::world::Cluster;
use crate::disk::stored_row;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, SHARDS};
use crate::limits::SHARD_LIMITS;
use crate::local_shards::LocalShards;
use troupe_anti_entropy::{Event, ShardTask};
use troupe_base::clock::WallMs;
use troupe_base::ids::{ItemKey, Partition, SortKey};
use troupe_garbage_collection::removal::rows_of;
use troupe_garbage_collection::tombstones::{Sweep, SweepPage};
use troupe_shard::{self as shard, Removal};
use troupe_store::{Position, StoreError};

impl Cluster {
    /// Removes the next rows of a dropped shard, or finishes its removal.
    pub(super) fn removes(&mut self, node: usize, shard: usize) -> Result<(), Violation> {
        let machine = &self.machines[node];
        let Some(process) = &machine.process else {
            return Ok(());
        };
        let seen = LocalShards {
            store: &machine.disk.store,
            shards: &process.shards,
            votes: &[],
        };
        let rows = rows_of(&seen, SHARDS[shard]).map_err(|error| Violation {
            invariant: "a store in memory can be read",
            what: error.to_string(),
        })?;
        if rows.is_empty() {
            self.note(
                "node {} has nothing left of shard {}",
                &[node as u64, shard as u64],
            );
            self.shard_steps(node, shard, shard::Event::Removed, Vec::new())?;
            self.stores_row(node, shard)?;
            let removed = Event::Removed(SHARDS[shard]);
            return self.entropy_steps(node, removed, None, None);
        }
        self.removes_rows(node, shard, Removal::Dropped, &rows)
    }

    /// With no rows, this only waits for the batches that were staged before.
    pub(super) fn removes_rows(
        &mut self,
        node: usize,
        shard: usize,
        why: Removal,
        rows: &[(Partition, SortKey)],
    ) -> Result<(), Violation> {
        let now = self.wall(node);
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let mut read = |key: &ItemKey| Ok(stored_row(&machine.disk, key));
        let staged = process.shards[shard].stage_removal(now, why, rows, &mut read);
        let origin = if why == Removal::Dropped {
            Origin::Removal
        } else {
            Origin::Collection
        };
        let request = self.request_to_shard(node, shard, origin);
        match staged {
            Ok(staged) => self.shard_steps(
                node,
                shard,
                shard::Event::Submit { request, staged },
                Vec::new(),
            ),
            Err(error) => self.shard_answers(node, shard, request, Err(error)),
        }
    }

    /// The oracle's view of what a removal batch removes.
    pub(super) fn removed_by(&self, node: usize, shard: usize, keys: &[ItemKey]) -> Vec<Change> {
        let process = self.machines[node].process.as_ref();
        let held = process.map_or(ShardTask::NotHeld, |process| {
            process.entropy.core.task(SHARDS[shard])
        });
        let change = if held == ShardTask::Remove {
            Change::Dropped
        } else {
            Change::Collected
        };
        keys.iter().filter_map(ItemIndex::of).map(change).collect()
    }

    /// Runs a tombstone collection pass over a node's shards.
    pub(super) fn collect_tombstones(&mut self, node: usize) -> Result<(), Violation> {
        let now = self.wall(node);
        for shard in 0..SHARDS.len() {
            let machine = &self.machines[node];
            let Some(process) = &machine.process else {
                return Ok(());
            };
            let seen = LocalShards {
                store: &machine.disk.store,
                shards: &process.shards,
                votes: &self.votes(node),
            };
            let SweepPage {
                rows,
                next,
                overdue,
                ..
            } = sweep(&seen, shard, now)?;
            if !rows.is_empty() {
                self.note(
                    "node {}, shard {}: collects {} tombstones",
                    &[node as u64, shard as u64, rows.len() as u64],
                );
                self.removes_rows(node, shard, Removal::Collected, &rows)?;
            }
            let is_sole_replica = self.is_sole_replica(node, shard);
            if !self.is_holder(node, shard) {
                continue;
            }
            if overdue > 0 {
                let read_set = self.layout_of(node).read_set(SHARDS[shard]).clone();
                let overdue = shard::Event::TombstonesOverdue {
                    time: overdue,
                    read_set,
                };
                self.shard_steps(node, shard, overdue, Vec::new())?;
                self.stores_row(node, shard)?;
                ItemIndex::all().try_for_each(|at| context::check(self, node, at))?;
            }
            if next > Position(0) || is_sole_replica {
                let forget = shard::Event::AllowCollection {
                    upto: next,
                    is_sole_replica,
                };
                self.shard_steps(node, shard, forget, Vec::new())?;
                self.stores_row(node, shard)?;
            }
        }
        Ok(())
    }
}

/// Scans a shard, and returns all pages as one.
fn sweep(seen: &LocalShards<'_>, shard: usize, now: WallMs) -> Result<SweepPage, Violation> {
    let broken = |error: StoreError| Violation {
        invariant: "a store in memory can be read",
        what: error.to_string(),
    };
    let upto = Position(now.0.saturating_sub(SHARD_LIMITS.tombstone_delay_ms));
    let mut sweep = Sweep::new(seen, SHARDS[shard], upto).map_err(broken)?;
    let mut all = SweepPage::default();
    loop {
        let found = sweep.next_page(seen).map_err(broken)?;
        all.rows.extend(found.rows);
        all.next = all.next.max(found.next);
        all.overdue = all.overdue.max(found.overdue);
        if found.is_last {
            return Ok(all);
        }
    }
}
