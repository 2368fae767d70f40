//! Faults of the test nodes and their disks.

use super::replica::{Disk, Row, TestReplica, shard};
use super::world::{DELAY_MS, World, id};
use crate::antientropy::{EntropyCore, Event, ShardTask};
use crate::causality::Context;
use crate::shard::may_collect;
use crate::store::Position;

impl World {
    /// Crashes a node and restarts it after `down_ms`. `disk`, if given, replaces its disk.
    pub(super) fn crash(&mut self, node: usize, disk: Option<Disk>, down_ms: u64) {
        self.links_of(node, false);
        self.next_actor += 1;
        let (actor, is_rollback) = (self.next_actor, disk.is_some());
        let own = &mut self.nodes[node];
        let disk = disk.unwrap_or_else(|| own.replica.disk.clone());
        own.replica = TestReplica::open(disk, actor);
        own.boot += 1;
        own.merges.clear();
        own.acks.clear();
        own.incarnation += u64::from(is_rollback);
        own.is_being_removed = false;
        let held = match own.held {
            ShardTask::Maintain(_) => ShardTask::Maintain(0),
            ShardTask::Receive => ShardTask::Receive,
            ShardTask::Recover(_) => ShardTask::Recover(0),
            ShardTask::NotHeld | ShardTask::Remove => own.held,
        };
        let is_held = held != ShardTask::NotHeld;
        let held = is_held.then_some((shard(), held));
        let is_amnesiac = matches!(held, Some((_, ShardTask::Recover(_))));
        own.core = EntropyCore::new(id(node), own.boot, self.limits, held);
        own.down_until_ms = if down_ms == 0 { 0 } else { self.now_ms + down_ms };
        let view = self.view(node);
        self.step(node, Event::Layout(view));
        if is_rollback || is_amnesiac {
            self.step(node, Event::LostMemory([shard()].into()));
            for peer in self.members() {
                self.step(node, Event::Voided { peer: id(peer) });
            }
        }
        if down_ms == 0 {
            self.links_of(node, true);
        }
    }

    /// Removes one row of a dropped shard, or its clock if no row is left.
    pub(super) fn remove_rows(&mut self, node: usize) {
        if !self.nodes[node].is_being_removed {
            return;
        }
        let own = &mut self.nodes[node];
        own.replica.pending.clear();
        own.acks.clear();
        if own.replica.disk.rows.pop_first().is_none() {
            self.next_actor += 1;
            let own = &mut self.nodes[node];
            own.replica = TestReplica::new(self.next_actor);
            (own.is_being_removed, own.image) = (false, None);
            own.held = ShardTask::NotHeld;
            self.step(node, Event::Removed(shard()));
        }
    }

    /// Collects the eligible tombstones, and tracks the actors that only items name.
    pub(super) fn forget(&mut self, node: usize) {
        if self.nodes[node].held == ShardTask::Remove {
            return;
        }
        let upto = Position(self.now_ms.saturating_sub(DELAY_MS));
        let may_go =
            |row: &Row, clock: &Context| may_collect(&row.item, Position(row.changed_ms), upto, clock);
        self.nodes[node].replica.forget(may_go);
    }

    /// Takes a disk image, which may be restored later.
    pub(super) fn take_image(&mut self, node: usize) {
        let own = &mut self.nodes[node];
        if own.image.is_none() && own.held != ShardTask::Remove {
            own.image = Some(own.replica.disk.clone());
            self.log(&format!("image of node {node}"));
        }
    }
}
