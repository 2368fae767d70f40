//! The scenario `Rollbacks`: all disks are rolled back to a snapshot, interleaved with moves,
//! replacements and layout changes that lose no data. No node is told which of these has happened.
//!
//! A rollback violates every other invariant, so this scenario has its own oracle: the set of
//! changes that the cluster has. The steps of the scenario run sequentially.

mod device;

use crate::clients::items::{NOTES, SESSIONS};
use crate::clients::users::KEY;
use crate::disk::Disk;
use crate::machine::Machine;
use crate::run::{Promise, Run};
use crate::world::{BACKUP_AGE_MS, REPAIR_MS_MAX, World};
use crate::{operator, replica};
use device::Cursor;
use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;
use std::rc::Rc;
use troupe_causality::{HistoryStamp, MarkerKeys, SeenMarker};
use troupe_data_plane::BackupHistory;
use troupe_engine::Engine;
use troupe_in_memory_cluster::{BUCKET, partition};
use troupe_integrity::store_identity;
use troupe_polls::feed::{BucketPosition, PartitionPosition, Stage};

/// Notes, and other changes of the stores, by number.
type Changes = BTreeSet<u64>;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Also takes the history that a backup would have.
    Snapshot,
    /// All disks go back to the snapshot, in place.
    Rollback,
    PowerCut,
    /// Devices connect while one node is stopped, one of them for the first time.
    Absence,
    MovedFolder,
    /// One disk is replaced by an empty one.
    LostDisk,
    /// One disk goes back to the snapshot.
    OlderDisk,
    /// Devices also connect while the shards are moving.
    LayoutChange,
}

struct Device {
    cursor: Cursor,
    /// How likely it connects after a step. Some devices miss many steps.
    percent: u64,
    /// If one of these is gone, it must be told `lost`.
    has: Changes,
    /// What the cluster had when it last received or wrote something. Unless one of these is gone,
    /// it must not.
    may_know: Changes,
    /// What the cluster had at its last call. If one of these is gone, it may prove a rollback.
    has_passed: Changes,
}

struct StoredNote {
    note: u64,
    stamp: HistoryStamp,
    /// How many disks the run's delays had let it reach when it was acknowledged.
    disks: usize,
}

struct RandomRun<'w> {
    world: &'w mut World,
    run: Rc<Run>,
    devices: Vec<Device>,
    changes: Changes,
    next_change: u64,
    snapshot: (Vec<Disk>, Changes),
    /// Whether a device has written a note that the snapshot lacks.
    has_new_note: bool,
    backup: Option<BackupHistory>,
    may_sign_out: bool,
}

/// Founds a cluster, and plays so many steps.
pub(crate) fn play(world: &mut World, run: Rc<Run>, steps: usize) -> Option<()> {
    world.found()?;
    let mut random_run = RandomRun::new(world, run);
    random_run.take(Step::Snapshot)?;
    for _ in 0..steps {
        random_run.use_devices()?;
        random_run.take(random_run.draw_step())?;
        random_run.check_sign_outs();
    }
    (0..random_run.devices.len()).try_for_each(|device| random_run.connect(device))
}

impl<'w> RandomRun<'w> {
    fn new(world: &'w mut World, run: Rc<Run>) -> RandomRun<'w> {
        let cursors = [
            Cursor::Marker(SeenMarker::default()),
            Cursor::List(PartitionPosition::default()),
            Cursor::Bucket(BucketPosition::default()),
        ];
        let devices = cursors.into_iter().flat_map(|cursor| {
            [15, 70].map(|percent| Device {
                cursor: cursor.clone(),
                percent,
                has: Changes::new(),
                may_know: Changes::new(),
                has_passed: Changes::new(),
            })
        });
        RandomRun {
            world,
            run,
            devices: devices.collect(),
            changes: Changes::new(),
            next_change: 0,
            snapshot: Default::default(),
            has_new_note: false,
            backup: None,
            may_sign_out: false,
        }
    }

    fn draw_step(&self) -> Step {
        use Step::*;
        let mut steps = vec![Snapshot, Rollback, PowerCut, MovedFolder];
        if self.run.plan.copies() > 1 {
            steps.extend([LostDisk, LostDisk, OlderDisk, Absence]);
        }
        if self.run.plan.nodes > self.run.plan.copies() {
            steps.extend([LayoutChange, LayoutChange]);
        }
        self.run.pick(&steps)
    }

    fn take(&mut self, step: Step) -> Option<()> {
        let one = self.any_machine();
        self.run.note(format_args!("{step:?}, node {one}"));
        match step {
            Step::Snapshot => {
                let disks = self.world.machines.iter().map(|it| it.disk.copy());
                self.snapshot = (disks.collect(), self.changes.clone());
                self.has_new_note = false;

                let history = self.call(async |engine| Ok(engine.replicas.history().await?))?;
                self.backup = Some(BackupHistory {
                    bucket: BUCKET,
                    marker_keys: MarkerKeys::default(),
                    history,
                });
            }
            Step::Rollback => {
                self.roll_back(0..self.run.plan.nodes);
                self.changes = self.snapshot.1.clone();
                self.has_new_note = false;
            }
            Step::PowerCut => self.world.machines.iter_mut().for_each(Machine::cut_power),
            Step::Absence => {
                self.world.stop(one..one + 1)?;
                self.replace_a_device()?;
                // One copy of two takes no writes.
                if self.run.plan.copies() > 2 {
                    self.use_devices()?;
                }
                // The absent node receives the notes only later, which is a change too.
                self.change();
                self.world.machines[one].start();
                self.world.pass(30_000)?;

                // The new device's stamp names only the disk that now dies.
                if self.run.plan.copies() == 2 && self.run.draw(2) == 0 {
                    self.lose_disk(1 - one)?;
                }
            }
            Step::MovedFolder => {
                self.world.stop(one..one + 1)?;
                self.world.machines[one].disk = self.world.machines[one].disk.copy();
                self.may_sign_out |= self.run.plan.copies() == 1;
            }
            Step::LostDisk => self.lose_disk(one)?,
            Step::OlderDisk => {
                self.world.pass(BACKUP_AGE_MS)?;
                self.roll_back(one..one + 1);
                self.change();
            }
            Step::LayoutChange => {
                let run = Rc::clone(&self.run);
                self.call(async move |engine| {
                    operator::change_layout(run, engine.control).await;
                    Ok(())
                })?;
                self.change();
                self.use_devices()?;
            }
        }

        self.world.machines.iter_mut().for_each(Machine::start);
        self.world.pass(1000)?;
        self.world
            .wait(REPAIR_MS_MAX, Promise::CallsAreServed, World::alarm)
    }

    fn lose_disk(&mut self, one: usize) -> Option<()> {
        self.world.pass(BACKUP_AGE_MS)?;
        self.world.machines[one].cut_power();
        self.world.machines[one].disk = Disk::empty(self.run.draw(u64::MAX));
        self.change();
        Some(())
    }

    fn roll_back(&mut self, machines: Range<usize>) {
        for at in machines {
            let machine = &mut self.world.machines[at];
            machine.cut_power();
            machine.disk = self.snapshot.0[at].copy();
            store_identity::record(machine.disk.folder());
        }
    }

    fn change(&mut self) -> u64 {
        self.next_change += 1;
        self.changes.insert(self.next_change);
        self.next_change
    }

    fn replace_a_device(&mut self) -> Option<()> {
        let number = self.run.random().below(self.devices.len());
        let device = &mut self.devices[number];
        device.cursor = device.cursor.emptied();
        device.has.clear();
        self.connect(number)
    }

    /// At times only another user writes, so that the devices connect and receive nothing.
    fn use_devices(&mut self) -> Option<()> {
        let are_idle = self.run.draw(3) == 0;
        if are_idle {
            self.store_note(SESSIONS)?;
        }

        for device in 0..self.devices.len() {
            if !are_idle && self.run.draw(4) == 0 {
                self.write(device)?;
            }
            if self.run.draw(100) < self.devices[device].percent {
                self.connect(device)?;
            }
        }
        Some(())
    }

    fn store_note(&mut self, key: &'static str) -> Option<StoredNote> {
        let run = Rc::clone(&self.run);
        let note = self.change();
        self.call(async move |engine| {
            // A replica refuses writes as soon as it knows that its layout version has retired.
            if device::write(&engine, key, note).await.is_err() {
                device::write(&engine, key, note).await?;
            }
            let disks = disks_with(&run, key, note);
            let stamp = engine.replicas.stamp(&partition(key)).await?;
            Ok(StoredNote { note, stamp, disks })
        })
    }

    /// Whether the run has delayed a note on its way to a running replica that is still as in the
    /// snapshot. Its loss may then go unreported: see the limits in `actors/polls/design/commit-history.md`.
    fn is_excused(&self, stored: &StoredNote) -> bool {
        let running = self.world.machines.iter().filter(|it| it.has_process());
        let is_delayed = stored.disks < running.count().min(self.run.plan.copies());
        is_delayed && !self.has_new_note
    }

    /// Writes a note. A device that follows a list keeps it, together with the write's stamp.
    fn write(&mut self, device: usize) -> Option<()> {
        let stored = self.store_note(NOTES)?;
        let is_excused = self.is_excused(&stored);
        self.has_new_note = true;

        let device = &mut self.devices[device];
        if let Cursor::List(position) = &mut device.cursor
            && position.stage != Stage::Unknown
        {
            position.stamps.push(stored.stamp);
            if !is_excused {
                device.has.insert(stored.note);
            }
            device.may_know.extend(&self.changes);
            device.has_passed.extend(&self.changes);
        }
        Some(())
    }

    fn connect(&mut self, number: usize) -> Option<()> {
        self.check_backup(number)?;
        let items_max = self.run.pick(&[1, usize::MAX]);
        let mut cursor = self.devices[number].cursor.clone();
        let (received, cursor) =
            self.call(async move |engine| Ok((cursor.follow(&engine, items_max).await?, cursor)))?;

        let device = &mut self.devices[number];
        let what = format!("device {number} with {:?}: {received:?}", device.cursor);
        self.run.note(&what);
        if received.is_lost {
            if device.may_know.is_subset(&self.changes) {
                self.run.fail(Promise::NoLossIsInvented, what);
            }
            device.has.clear();
        } else if !device.has.is_subset(&self.changes) {
            self.run.fail(Promise::LossIsReported, what);
        }

        self.may_sign_out |= !device.has_passed.is_subset(&self.changes);
        device.has_passed.clone_from(&self.changes);
        if received.has_news || !device.cursor.is_quiescent() {
            device.may_know.clone_from(&self.changes);
        }
        device.cursor = cursor;
        device.has.extend(received.notes);
        Some(())
    }

    /// What a new cluster would tell the device after a restore of the last backup.
    fn check_backup(&self, number: usize) -> Option<()> {
        let backup = self.backup.as_ref()?;
        let (_, held) = &self.snapshot;
        let device = &self.devices[number];
        let shards = [partition(NOTES).shard()].into_iter().collect();
        let stamps = device.cursor.stamps();
        let is_contained = stamps.iter().all(|it| backup.contains(it, &shards));

        let what = format!("device {number} with {stamps:?}, by {backup:?}");
        if is_contained && !device.has.is_subset(held) {
            self.run.fail(Promise::LossIsReported, what);
        } else if !is_contained && !device.has.is_empty() && device.may_know.is_subset(held) {
            self.run.fail(Promise::NoLossIsInvented, what);
        }
        Some(())
    }

    fn check_sign_outs(&self) {
        let are_signed_out = |engine: &Engine| {
            let snapshot = engine.control.snapshot();
            let key = snapshot.key_by_id(KEY).expect("the node has no alarm");
            snapshot
                .all_revoked_up_to_ms(key, self.run.true_wall())
                .is_some()
        };
        if !self.may_sign_out && self.world.machines[0].with_engine(are_signed_out) == Some(true) {
            self.run
                .fail(Promise::NoLossIsInvented, "every user is signed out");
        }
    }

    fn any_machine(&self) -> usize {
        let machines = 0..self.run.plan.nodes;
        let running = machines.filter(|at| self.world.machines[*at].has_process());
        self.run.pick(&running.collect::<Vec<_>>())
    }

    /// Makes a call at any node. It must succeed.
    fn call<T: 'static>(
        &mut self,
        call: impl AsyncFnOnce(Engine) -> Result<T, Box<dyn Error>> + 'static,
    ) -> Option<T> {
        self.world.call(self.any_machine(), call)
    }
}

fn disks_with(run: &Run, key: &str, note: u64) -> usize {
    let stores = run.stores.borrow();
    let items = stores
        .values()
        .map(|store| replica::stored(store, (key, &note.to_string())));
    items.filter(|item| item.sibling_count() > 0).count()
}
