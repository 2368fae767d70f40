//! Full disks. Growing writes are refused, and deletions fit unless no space at all is left.

use super::world::{Cluster, Message};
use crate::disk::stored_item;
use crate::invariants::{Violation, rest};
use crate::keyspace::ItemIndex;
use crate::oracle::WriteId;
use crate::shape::Part;
use crate::space::Space;
use troupe_causality::Item;

impl Cluster {
    /// Another program takes most or all of a node's free space.
    pub(super) fn fill_disk(&mut self, node: usize) {
        let used = self.machines[node].disk.used_bytes();
        let left = if self.random.percent(50) {
            0
        } else {
            self.random.between(0, 300)
        };
        let is_map = self.random.percent(50);
        let is_stuffed = self.random.percent(20);
        self.note(
            "the disk of node {} fills up: {} bytes are used, {} left",
            &[node as u64, used, left],
        );
        let space = if is_stuffed {
            Space::none()
        } else {
            Space::of(used, left, is_map)
        };
        self.machines[node].disk.set_space(space);
    }

    /// Checks that a single node deletes every value on a full disk, even after deletions of items
    /// that do not exist.
    pub(super) fn delete_on_a_full_disk(&mut self) -> Result<(), Violation> {
        let disk = &mut self.machines[0].disk;
        rest::check_stored(&disk.checkpoint())?;
        disk.set_space(Space::of(disk.used_bytes(), 0, self.random.percent(50)));
        // Collected tombstones would make room.
        self.shape.without.push(Part::TombstoneCollection);
        self.delete_one_by_one(Item::is_empty)?;
        let deletions = self.delete_one_by_one(|item| !item.is_tombstone())?;
        rest::check_deleted(&self.oracle, &deletions)?;
        self.check_replica(0)?;
        self.check_polls()
    }

    /// Deletes the items that `is_meant` selects, one request each, a second apart.
    fn delete_one_by_one(
        &mut self,
        is_meant: fn(&Item<'static>) -> bool,
    ) -> Result<Vec<WriteId>, Violation> {
        let mut ids = Vec::new();
        for at in ItemIndex::all() {
            if is_meant(&stored_item(&self.machines[0].disk, at.key()).unwrap_or_default()) {
                // The faults have ended, so this only lets the time pass.
                self.scheduler.send(1_000_000, Message::Fault);
                self.come_to_rest()?;
                ids.push(self.overwrite(at, true)?);
            }
        }
        Ok(ids)
    }

    /// Frees the space on all disks.
    pub(super) fn free_disks(&mut self) {
        for node in 0..self.machines.len() {
            self.machines[node].disk.set_space(Space::plenty());
            self.plan_upkeep(node);
        }
    }
}
