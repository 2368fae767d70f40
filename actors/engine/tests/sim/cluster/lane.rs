//! The lane of a node: groups of batches, committed to its disk.

use super::invariants::readable::returned;
use super::invariants::{context, held};
use super::machine::Inside;
use super::shards::InFlight;
use super::world::{Channel, Cluster};
use crate::disk::{Disk, stored_item};
use crate::invariants::{Violation, refused, snapshots};
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, History, Oracle, WriteId};
use crate::shape::Part;
use std::collections::BTreeSet;
use troupe_base::mutation::{Mutation, is_on};
use troupe_store::lane::core::{Effect, Event};
use troupe_store::lane::{Batch, BatchId, Owner};
use troupe_store::{CommitError, Store, Write};

/// A disk fails after at most this many operations, slightly more than one commit takes.
const FAILING_OPERATIONS_MAX: u64 = 4;

/// How long a disk may hang over a commit.
const HANGING_US_MAX: u64 = 500_000;

/// The payload of a batch.
#[derive(Clone)]
pub(crate) struct Stored {
    /// The shard that owns the batch. `None` for the control plane and for a purge.
    pub(super) shard: Option<usize>,
    pub(super) batch: BatchId,
    pub(super) changes: Vec<Change>,
}

/// What a batch does to an item, as the oracle sees it.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// A client's write, coordinated here.
    Write(WriteId),
    /// Another replica's history of an item.
    Join(ItemIndex, Box<History>),
    /// The node no longer holds the shard.
    Dropped(ItemIndex),
    /// The item's tombstone is collected.
    Collected(ItemIndex),
}

impl Change {
    pub(super) fn minted(&self) -> Option<WriteId> {
        match self {
            Change::Write(id) => Some(*id),
            Change::Join(..) | Change::Dropped(_) | Change::Collected(_) => None,
        }
    }

    /// Applies the change to a disk's histories.
    fn apply(&self, oracle: &Oracle, held: &mut Histories) {
        match self {
            Change::Write(id) => oracle.apply(held, *id),
            Change::Join(at, history) => held.join(*at, history),
            Change::Dropped(at) => held.forget(*at),
            Change::Collected(at) => held.collect_tombstone(*at),
        }
    }

    fn item(&self, oracle: &Oracle) -> ItemIndex {
        match self {
            Change::Write(id) => oracle.tried(*id).item,
            Change::Join(at, _) | Change::Dropped(at) | Change::Collected(at) => *at,
        }
    }
}

impl Cluster {
    pub(super) fn lane_gets(&mut self, node: usize, batch: Batch<Stored>) {
        if let Some(process) = &mut self.machines[node].process {
            process.lane.arrives(batch);
        }
        self.wake_lane(node);
    }

    fn wake_lane(&mut self, node: usize) {
        let delay_us = self.hop_us();
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        if process.lane.wakes() {
            self.inside(node, delay_us, Inside::RunLane);
        }
    }

    /// Runs the lane's thread until a commit blocks it.
    pub(super) fn run_lane(&mut self, node: usize) {
        if let Some(process) = &mut self.machines[node].process {
            process.lane.turns();
        }
        while let Some(event) = self.machines[node]
            .process
            .as_mut()
            .and_then(|process| process.lane.next())
        {
            self.lane_steps(node, event);
        }
    }

    fn lane_steps(&mut self, node: usize, event: Event<Stored>) {
        let now_ms = self.scheduler.now_us() / 1000;
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        for effect in process.lane.step(now_ms, event) {
            match effect {
                Effect::ScheduleFlush => {
                    if let Some(process) = &mut self.machines[node].process {
                        process.lane.schedules_flush();
                    }
                }
                Effect::Commit(group) => {
                    let duration_us = match self.random.below(100) {
                        0..2 if self.requests_made > 0 && !self.is_settling() => HANGING_US_MAX,
                        2..12 => 20_000,
                        _ => 1_000,
                    };
                    let delay_us =
                        self.random.between(1, duration_us) + self.shape.standing.flush_us(node);
                    if let Some(process) = &mut self.machines[node].process {
                        process.lane.begins(group);
                    }
                    self.inside(node, delay_us, Inside::Committed);
                }
                Effect::EndEpoch => self.machines[node].disk.store.end_epoch(),
                Effect::Answer(batch, _) if batch.owner == Owner::Repair => {}
                Effect::Answer(batch, outcome) => {
                    let Stored { shard, batch, .. } = batch.payload;
                    let delay_us = self.hop_us();
                    let (channel, persisted) = match shard {
                        Some(shard) => (
                            Channel::LaneToShard { node, shard },
                            Inside::Persisted {
                                shard,
                                batch,
                                outcome,
                            },
                        ),
                        None => (
                            Channel::LaneToControl { node },
                            Inside::ControlPersisted(outcome),
                        ),
                    };
                    self.inside_on(channel, node, delay_us, persisted);
                }
                Effect::ReportBroken(_) => {
                    self.note("node {} gives up on its environment", &[node as u64]);
                    let delay_us = self.hop_us();
                    self.inside(node, delay_us, Inside::Exit);
                }
            }
        }
    }

    /// Makes a group durable and visible in one step, or fails the disk.
    pub(super) fn committed(&mut self, node: usize) -> Result<(), Violation> {
        let is_time = self.requests_made > 0 && !self.is_settling();
        let breaks = self.random.percent(1) && self.shape.has(Part::BrokenDisks) && is_time;
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let group = process.lane.takes();
        if breaks {
            self.machines[node]
                .disk
                .fail_soon(&mut self.random, FAILING_OPERATIONS_MAX);
        }
        let outcome = self.commit(node, &group)?;
        self.machines[node].disk.fail_no_more();
        self.note(
            "node {}: a commit of {} batches is {?not on disk|on disk}",
            &[node as u64, group.len() as u64, u64::from(outcome.is_ok())],
        );
        if outcome.is_ok() {
            self.stored(node, &group)?;
        }
        if let Some(process) = &mut self.machines[node].process {
            process.lane.decides(group);
        }
        let delay_us = self.hop_us();
        self.inside(node, delay_us, Inside::CommitReturned(outcome));
        Ok(())
    }

    /// Commits a group. On a single node, a reader sometimes takes a snapshot while the commit and
    /// a checkpoint run.
    fn commit(
        &mut self,
        node: usize,
        group: &[Batch<Stored>],
    ) -> Result<Result<(), CommitError>, Violation> {
        let changes = || group.iter().flat_map(|batch| &batch.payload.changes);
        let mut held = self.machines[node].disk.held;
        for change in changes() {
            if let Change::Collected(at) = change {
                self.oracle.buried.extend(&held.of(*at).known);
            }
            change.apply(&self.oracle, &mut held);
        }
        let ids: Vec<WriteId> = changes().filter_map(Change::minted).collect();
        let writes: Vec<&Write> = group.iter().flat_map(|batch| &batch.writes).collect();
        if !self.is_alone() || !self.random.percent(10) {
            return Ok(self.machines[node].disk.commit(held, &ids, &writes));
        }
        let steps = (0..self.random.below(6))
            .map(|_| self.random.between(1, 8) as usize)
            .collect();
        let disk = &mut self.machines[node].disk;
        let before = disk.held;
        let writes = writes.into_iter().cloned().collect();
        let (outcome, snapshot) = disk.commit_under_a_reader(held, &ids, writes, steps);
        snapshots::check(&self.oracle, &before, &disk.held, &snapshot)?;
        Ok(outcome)
    }

    fn stored(&mut self, node: usize, group: &[Batch<Stored>]) -> Result<(), Violation> {
        if let Some(process) = &mut self.machines[node].process {
            let is_of = |sent: &InFlight| {
                group.iter().any(|Batch { payload, .. }| {
                    (payload.shard, payload.batch) == (Some(sent.shard), sent.batch)
                })
            };
            process
                .in_flight
                .iter_mut()
                .for_each(|sent| sent.is_stored |= is_of(sent));
        }
        let mut touched = BTreeSet::new();
        for change in group.iter().flat_map(|batch| &batch.payload.changes) {
            touched.insert(change.item(&self.oracle));
            if let Some(id) = change.minted() {
                self.write_is_stored(id)?;
            }
        }
        self.plan_upkeep(node);
        self.copy_now_and_then(node);
        for at in touched {
            self.accept_disk_state(node, at)?;
            self.check_item(node, at)?;
        }
        held::check_index(&self.oracle, &self.machines[node].disk)
    }

    /// Records that a disk stored the write. The followers of its item must receive the item again.
    pub(super) fn write_is_stored(&mut self, id: WriteId) -> Result<(), Violation> {
        refused::check_commit(&self.oracle, id)?;
        self.oracle.stored(id);
        self.excuse_followers(self.oracle.tried(id).item, false);
        Ok(())
    }

    /// For tombstones that some replica collected and for writes that arrived too late, the oracle
    /// accepts what the disk holds. A single node has no such excuse.
    pub(super) fn accept_disk_state(
        &mut self,
        node: usize,
        at: ItemIndex,
    ) -> Result<(), Violation> {
        let mut unsure = context::late(self, node, at);
        let is_alone = self.is_alone();
        unsure.extend(&self.oracle.buried);
        let disk = &mut self.machines[node].disk;
        if !is_alone && !disk.held.of(at).known.both(&unsure).is_empty() {
            let item = stored_item(disk, at.key()).unwrap_or_default();
            disk.held
                .accept_as_live(at, &unsure, &returned(&self.oracle, at, &item)?);
        }
        Ok(())
    }

    /// Updates the oracle after a process whose shard clock could not be stored. What only that
    /// clock recorded is lost, and rows that were stored later do not record it.
    pub(super) fn lose_unstored_clock(&mut self, node: usize) {
        if !std::mem::take(&mut self.machines[node].lacks_a_row) {
            return;
        }
        for at in ItemIndex::all() {
            let known = self.machines[node].disk.held.of(at).known;
            let forgotten = context::unclaimed(self, node, at, known);
            self.machines[node]
                .disk
                .held
                .remove_from_history(at, &forgotten);
        }
    }

    /// Interrupts a running commit at a random step, because the process dies.
    pub(super) fn cut_off_commit(&mut self, node: usize) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        if process.lane.is_decided() {
            return Ok(());
        }
        let mut group = process.lane.takes();
        if group.is_empty() {
            return Ok(());
        }
        if is_on(Mutation::CountersOutsideTheTransaction) {
            // The process dies before the second transaction.
            for batch in &mut group {
                batch.writes = Disk::without_counters(&batch.writes);
            }
        }
        self.machines[node]
            .disk
            .fail_soon(&mut self.random, FAILING_OPERATIONS_MAX);
        if self.commit(node, &group)?.is_ok() {
            self.note(
                "node {}: a commit is on disk, and its shard is never notified",
                &[node as u64],
            );
            self.stored(node, &group)?;
        }
        Ok(())
    }

    pub(super) fn commit_returned(&mut self, node: usize, outcome: Result<(), CommitError>) {
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        let group = process.lane.takes();
        self.lane_steps(node, Event::Committed { group, outcome });
        self.wake_lane(node);
    }

    /// The history that a shard builds on: the stored one, and its batches in flight.
    pub(super) fn known_to_shard(&self, node: usize, at: ItemIndex) -> History {
        let machine = &self.machines[node];
        let mut held = machine.disk.held;
        // A batch that is already stored must not be applied twice, even if the shard has not been
        // notified.
        let in_flight = machine
            .process
            .iter()
            .flat_map(|process| &process.in_flight);
        for change in in_flight
            .filter(|sent| !sent.is_stored)
            .flat_map(|sent| &sent.changes)
        {
            change.apply(&self.oracle, &mut held);
        }
        *held.of(at)
    }
}
