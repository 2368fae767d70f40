//! Injects faults into the test nodes and their disks.

use super::replica::{Disk, Row, TestReplica, shard};
use super::world::{DELAY_MS, World, id};
use crate::ShardTask;
use crate::core::AntiEntropyCore;
use crate::event::Event;
use troupe_base::ids::ItemKey;
use troupe_causality::Context;
use troupe_shard::{SyncState, Transition, may_collect};
use troupe_store::{SequenceNumber, ShardState};

impl World {
    /// Crashes a node and restarts it after `down_ms`. `disk`, if given, replaces its disk.
    pub(super) fn crash(&mut self, node: usize, disk: Option<Disk>, down_ms: u64) {
        self.links_of(node, false);
        self.next_writer += 1;
        let writer = self.next_writer;
        let is_rollback = disk.is_some();
        let own = &mut self.nodes[node];
        let disk = disk.unwrap_or_else(|| own.replica.disk.clone());
        let state = own.replica.sync_state.status().state;
        own.replica = TestReplica::open(disk, writer);
        own.replica.sync_state = SyncState::new(state);
        own.boot += 1;
        own.merges.clear();
        own.acks.clear();
        own.incarnation += u64::from(is_rollback);
        own.is_being_removed = false;
        let status = own.replica.sync_state.status();
        let stored = (own.core.task(shard()) != ShardTask::NotHeld).then_some((shard(), status));
        own.core = AntiEntropyCore::new(id(node), own.boot, self.limits, stored);
        own.down_until_ms = if down_ms == 0 {
            0
        } else {
            self.now_ms + down_ms
        };
        let view = self.view(node);
        self.step(node, Event::Layout(view));
        if is_rollback || status.is_recovering() {
            self.nodes[node]
                .replica
                .sync_state
                .apply(Transition::DataLost);
            self.step(node, Event::StatusChanged);
            for peer in self.members() {
                self.step(node, Event::Invalidated { peer: id(peer) });
            }
        }
        if down_ms == 0 {
            self.links_of(node, true);
        }
    }

    /// Restarts a node without the rows that `is_lost` selects, and without its clock.
    pub(super) fn salvage(&mut self, node: usize, is_lost: impl Fn(&ItemKey) -> bool) {
        let replica = &mut self.nodes[node].replica;
        replica.sync_state.lose_clock();
        let disk = replica.disk.salvaged(is_lost);
        self.crash(node, Some(disk), 0);
    }

    /// Ends the recoveries that wait only for each other, as the integrity checks of a node do.
    pub(super) fn accept_shared_losses(&mut self) {
        for node in 0..self.nodes.len() {
            let own = &mut self.nodes[node];
            let progress = own.core.progress(self.now_ms, &own.replica);
            if !progress.exhausted.is_empty() {
                own.replica.sync_state.apply(Transition::LossAccepted);
                self.log(&format!("node {node} accepts a shared loss"));
                self.step(node, Event::StatusChanged);
            }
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
            self.next_writer += 1;
            let own = &mut self.nodes[node];
            own.replica = TestReplica::new(self.next_writer);
            own.is_being_removed = false;
            own.image = None;
            own.replica.sync_state.removed();
            self.step(node, Event::Removed(shard()));
        }
    }

    /// Collects the eligible tombstones, and tracks the writer ids that only items name.
    pub(super) fn collect_tombstones(&mut self, node: usize) {
        if self.status(node).state == ShardState::Dropping {
            return;
        }
        let upto = SequenceNumber(self.now_ms.saturating_sub(DELAY_MS));
        let may_go = |row: &Row, clock: &Context| {
            may_collect(&row.item, SequenceNumber(row.changed_ms), upto, clock)
        };
        self.nodes[node].replica.collect_tombstones(may_go);
    }

    /// Takes a disk image, which may be restored later.
    pub(super) fn take_image(&mut self, node: usize) {
        let own = &mut self.nodes[node];
        if own.image.is_none() && own.replica.sync_state.status().state != ShardState::Dropping {
            own.image = Some(own.replica.disk.clone());
            self.log(&format!("image of node {node}"));
        }
    }
}
