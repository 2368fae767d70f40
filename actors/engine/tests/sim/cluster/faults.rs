//! Faults of a cluster, and the restarts that follow them.

use super::data_loss::Loss;
use super::machine::Inside;
use super::world::{Cluster, Message};
use crate::disk::{Copy, Fate};
use crate::invariants::Violation;
use crate::keyspace::ItemIndex;
use crate::shape::Part;
use std::collections::BTreeSet;
use troupe_base::coverage::{self, Situation};
use troupe_store::Epoch;
use troupe_transport::Environment;

/// How many microseconds anti-entropy runs to recover a node that lost data.
const RECOVERY_US: u64 = 1_000_000;

/// One start in this many finds that the disk has lost rows.
const ROW_LOSS_STARTS: u64 = 17;

impl Cluster {
    pub(super) fn schedule_fault(&mut self) {
        let delay_us = match self.random.below(10) {
            0 => self.random.between(100_000, 10_000_000),
            _ => self.random.between(500, 100_000),
        };
        self.scheduler
            .send(self.stretched(delay_us), Message::Fault);
    }

    pub(super) fn fault(&mut self) -> Result<(), Violation> {
        if self.is_settling() {
            return Ok(());
        }
        self.may_hang();
        self.may_withdraw()?;
        let node = self.random.below(self.machines.len());
        match self.random.below(14) {
            0..3 if self.shape.has(Part::Crashes) => self.crash(node)?,
            3 if self.shape.has(Part::Stops) => self.stop(node),
            4..6 if self.shape.has(Part::Cuts) => self.cut(node),
            // A single node has no links and keeps its layout.
            4 | 5 if self.is_alone() && self.shape.has(Part::Stops) => self.stop(node),
            6 if self.is_alone() && self.shape.has(Part::FullDisks) => self.fill_disk(node),
            7 | 10 => {
                self.network.reconnect();
                self.links_change();
                self.free_disks();
            }
            6 | 9 if self.shape.has(Part::Layouts) => self.layout_changes()?,
            12 | 13 if self.shape.has(Part::Operators) => self.keys_change()?,
            8 if self.shape.has(Part::Clocks) => self.set_clock(node),
            11 if self.shape.has(Part::FullDisks) => self.fill_disk(node),
            _ => {}
        }
        self.schedule_fault();
        Ok(())
    }

    /// Cuts a node off from some of the others: inbound, outbound, or both ways.
    fn cut(&mut self, node: usize) {
        let kind = self.random.below(3);
        for other in (0..self.machines.len()).filter(|other| *other != node) {
            if self.random.percent(60) {
                if kind != 0 {
                    self.network.cut(node, other);
                }
                if kind != 1 {
                    self.network.cut(other, node);
                }
            }
        }
        self.links_break();
        self.note(
            "node {} is cut off: {?inwards|outwards|both ways}",
            &[node as u64, kind as u64],
        );
    }

    pub(super) fn set_clock(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        machine.skew_ms = match self.random.percent(50) {
            true => self.random.between(1_000_000, 1_100_000),
            false => machine.skew_ms.saturating_sub(self.random.between(1, 100)),
        };
        let skew_ms = machine.skew_ms;
        self.note(
            "the clock of node {} is set: it is {} ms ahead",
            &[node as u64, skew_ms],
        );
    }

    /// Kills the process, or cuts the machine's power.
    pub(super) fn crash(&mut self, node: usize) -> Result<(), Violation> {
        self.cut_off_commit(node)?;
        if self.machines[node].process.is_some() {
            coverage::reach_if(Situation::CrashDuringRecovery, || {
                self.machines[node].loss.is_some()
            });
            coverage::reach_if(Situation::CrashDuringHandOver, || {
                self.layout.oldest < self.layout.newest
            });
            let is_power_cut = self.random.percent(50) && self.shape.has(Part::PowerCuts);
            if is_power_cut {
                let lost = self.machines[node].disk.cut_power(&mut self.random);
                coverage::reach_if(Situation::PowerCutLosesSectors, || lost > 0);
            }
            self.note(
                "node {}: {?the process dies|the power fails}",
                &[node as u64, u64::from(is_power_cut)],
            );
            self.ends(node);
        }
        Ok(())
    }

    /// Stops an idle node, which closes its environment cleanly. A single node that is busy
    /// finishes its writes first.
    pub(super) fn stop(&mut self, node: usize) {
        let is_idle = self.is_running(node)
            && self.machines[node].process.as_ref().is_some_and(|process| {
                process.lane.is_idle() && process.in_flight.is_empty() && process.writing.is_empty()
            });
        if is_idle {
            let nonce = self.random.next();
            self.machines[node].disk.close_clean(nonce);
            self.machines[node].disk.copy();
            self.note("node {} has stopped", &[node as u64]);
            self.ends(node);
        } else if self.is_alone()
            && let Some(process) = &mut self.machines[node].process
        {
            process.is_stopping = true;
            self.inside(node, 1_000, Inside::Stop);
        }
    }

    /// Sometimes takes a backup copy of a disk.
    pub(super) fn copy_now_and_then(&mut self, node: usize) {
        if self.random.percent(20) {
            self.machines[node].disk.copy();
        }
    }

    fn ends(&mut self, node: usize) {
        self.lose_connections(node);
        self.machines[node].has_spread_all = self.is_control_spread();
        self.machines[node].ended_in_doubt = self.machines[node].is_in_doubt();
        self.machines[node].process = None;
        self.machines[node].waiting = None;
        self.links_break();
        let delay_us = if self.random.percent(20) {
            100_000_000
        } else {
            10_000
        };
        let delay_us = self.random.between(1, delay_us);
        self.scheduler.send(delay_us, Message::Start(node));
    }

    pub(super) fn start(&mut self, node: usize) -> Result<(), Violation> {
        if self.machines[node].process.is_some() || self.newcomers.is_dead(node) {
            return Ok(());
        }
        if self.is_alone() {
            return self.start_alone(node);
        }
        let fresh = Epoch(self.random.next());
        let which = self.random.below(16);
        let fate = match self.fate(node, which) {
            Fate::Kept if fresh.0.is_multiple_of(ROW_LOSS_STARTS) && self.may_lose_rows(node) => {
                Fate::RowsLost
            }
            fate => fate,
        };
        let disk = &mut self.machines[node].disk;
        let had = disk.environment();
        let held = disk.held;
        let opened = disk.reopen(fate, which, fresh)?;
        let has = disk.environment();
        opened
            .last
            .into_iter()
            .try_for_each(|id| self.write_is_stored(id))?;
        if fate == Fate::RowsLost {
            self.note(
                "node {} comes back with a disk that lost rows",
                &[node as u64],
            );
            self.machines[node].loss = Some(Loss {
                held,
                known_at: BTreeSet::new(),
            });
        }
        self.open(node)?;
        self.run_row_check(node)?;
        ItemIndex::all().try_for_each(|at| self.accept_disk_state(node, at))?;
        self.check_replica(node)?;
        if !matches!(fate, Fate::Kept | Fate::RowsLost) {
            self.note(
                "node {} comes back with {?an older|an empty} disk, which ends at {} instead of {}",
                &[
                    node as u64,
                    u64::from(fate == Fate::Vanished),
                    has.sequence,
                    had.sequence,
                ],
            );
            let is_less = has.id != had.id || has.sequence < had.sequence;
            coverage::reach_if(Situation::NodeRestartsOnEmptyDisk, || {
                fate == Fate::Vanished
            });
            coverage::reach_if(Situation::NodeRestartsOnOlderDisk, || {
                is_less && fate != Fate::Vanished
            });
            self.machines[node].loss = is_less.then(|| Loss {
                held,
                known_at: BTreeSet::new(),
            });
            if self.random.percent(50) && self.shape.has(Part::Rounds) {
                self.entropy_works_for(self.stretched(RECOVERY_US));
            }
        }
        Ok(())
    }

    /// Draws what happened to a disk while its node was down. A second replica must not lose data
    /// before the first has recovered, because the two may be the only holders of a write. No disk
    /// is lost after a layout change has begun, or if no peer could detect the loss.
    fn fate(&mut self, node: usize, which: usize) -> Fate {
        let is_drawn = self.random.percent(self.workload.rollback_percent());

        let may = is_drawn && self.may_lose(node) && self.shape.has(Part::Rollbacks);
        let fate = match self.random.below(3) {
            _ if !may => return Fate::Kept,
            0 => Fate::EnvironmentRestored {
                in_place: self.random.percent(50),
            },
            1 => Fate::FolderRestored,
            _ => Fate::Vanished,
        };
        let fates = [fate, Fate::Vanished].into_iter();
        fates
            .map(|fate| (fate, self.is_harmless(node, which, fate)))
            .find_map(|(fate, may)| may.then_some(fate))
            .unwrap_or(Fate::Kept)
    }

    fn may_lose(&self, node: usize) -> bool {
        self.layout.copies_min() > 1
            && self
                .machines
                .iter()
                .all(|machine| machine.loss.is_none() && !machine.is_in_doubt())
            && self.machines[node].has_spread_all
            && !self.operators.is_spreading
            && !self.is_settling()
    }

    /// Rows go missing only where other replicas can restore them.
    fn may_lose_rows(&self, node: usize) -> bool {
        self.may_lose(node) && self.shape.has(Part::BrokenDisks)
    }

    /// Whether the fate loses nothing, or peers will detect the loss.
    fn is_harmless(&self, node: usize, which: usize, fate: Fate) -> bool {
        let disk = &self.machines[node].disk;
        let copy = disk.any_copy(which).filter(|_| fate != Fate::Vanished);
        let store = copy.map_or(Environment { id: 0, sequence: 0 }, Copy::environment);
        let file = match fate {
            Fate::EnvironmentRestored { .. } => disk.incarnation_file.as_ref(),
            _ => copy.and_then(Copy::incarnation_file),
        };
        store == disk.environment() || self.is_noticed(node, store, file)
    }

    /// Ends all faults. Clients have sent their last request.
    pub(super) fn settle(&mut self) {
        self.network.settle();
        self.free_disks();
        self.wake_hanging();
        self.note("all faults end", &[]);
    }
}
