//! Full disks. Growing writes are refused, and deletions fit unless no space at all is left.

use super::world::Cluster;
use crate::space::Space;

impl Cluster {
    /// Another program takes most or all of a node's free space.
    pub(super) fn fill_disk(&mut self, node: usize) {
        let used = self.machines[node].disk.used_bytes();
        let left = if self.random.percent(50) { 0 } else { self.random.between(0, 300) };
        let (is_map, is_stuffed) = (self.random.percent(50), self.random.percent(20));
        self.note("the disk of node {} fills up: {} bytes are used, {} left", &[node as u64, used, left]);
        let space = if is_stuffed { Space::none() } else { Space::of(used, left, is_map) };
        self.machines[node].disk.set_space(space);
    }

    /// Frees the space on all disks.
    pub(super) fn free_disks(&mut self) {
        for node in 0..self.machines.len() {
            self.machines[node].disk.set_space(Space::plenty());
            self.plan_checkpoint(node);
        }
    }
}
