//! Executes a plan: gives the machines their turns, and injects the faults.

use crate::disk::Disk;
use crate::machine::{Machine, Pause};
use crate::network::Route;
use crate::plan::{Event, InjectedFault, Scenario, Turnover, Workload};
use crate::run::{Moving, Phase, Promise, Run};
use crate::takeover::Takeover;
use crate::{clients, operator, rest, trace};
use std::cell::RefCell;
use std::error::Error;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use troupe_base::limits::{
    CLOCK_CORRECTION_MS_MAX, CLOCK_UNTRUSTED_MS, CONTROL_COMMAND_S_MAX, CONTROL_CONFIRM_S,
};
use troupe_control::Control;
use troupe_engine::Engine;
use troupe_test_fakes::disk::space::Space;

/// The longest turn. What a node sends arrives after its turn, so this adds to the latency.
pub(crate) const TURN_US_MAX: u64 = 40_000;

/// The same while no client calls.
const IDLE_TURN_US_MAX: u64 = 100_000;

pub(crate) const MINUTE_MS: u64 = 60_000;
const PAUSE_MS: u64 = 16_000;

/// The time from the backup to the first injected fault. By then the peers have saved that the node
/// is ahead of its backup. Before that, no node could detect a restore.
pub(crate) const BACKUP_AGE_MS: u64 = 8000;

/// The longest time from the start of one node to that of the next.
const START_GAP_MS_MAX: u64 = 200;

/// How many times the leaders of a converged cluster are changed. Several changes are needed
/// because each opens only a short window for races.
const LEADER_CHANGES: usize = 3;

/// How long the control plane may take to choose a command and then to confirm it.
const COMMAND_MS_MAX: u64 = (CONTROL_COMMAND_S_MAX + CONTROL_CONFIRM_S) * 1000;

/// How long every call must succeed.
const CONVERGED_MS: u64 = 10_000;

/// How long anti-entropy may take to refill a disk, to move shards, or to make replicas equal.
pub(crate) const REPAIR_MS_MAX: u64 = 10 * MINUTE_MS;

pub(crate) struct World {
    pub(crate) run: Rc<Run>,
    pub(crate) machines: Vec<Machine>,
    backups: Vec<Disk>,
    takeover: Option<Takeover>,
    /// When the network has last delivered something.
    delivered_us: u64,
    /// The time that has passed in turns, and so without nights.
    pub(crate) simulated_us: u64,
}

impl World {
    pub(crate) fn new(run: &Rc<Run>) -> World {
        World {
            run: Rc::clone(run),
            machines: (0..run.plan.nodes)
                .map(|number| Machine::new(run, number))
                .collect(),
            backups: Vec::new(),
            takeover: None,
            delivered_us: 0,
            simulated_us: 0,
        }
    }

    /// Returns `None` as soon as a promise is broken, as do all methods that let time pass.
    pub(crate) fn play(&mut self) -> Option<()> {
        self.found()?;

        self.enter(Phase::Eventful);
        self.pass(2000)?;
        if self.run.plan.loses_data() {
            self.backups = self.machines.iter().map(|it| it.disk.copy()).collect();
            self.pass(BACKUP_AGE_MS)?;
        }
        self.play_injected_faults()?;
        if self.run.plan.scenario == Scenario::Takeovers {
            return Some(());
        }

        self.machines.iter_mut().for_each(Machine::start);
        if self.run.plan.scenario == Scenario::Faults {
            self.enter(Phase::Repairing);
            self.finish_turnover()?;
            self.wait(REPAIR_MS_MAX, Promise::CallsAreServed, World::alarm)?;
        }

        self.enter(Phase::Converging);
        self.machines[0].with_engine(|engine| {
            actix_rt::spawn(clients::delete_last(
                Rc::clone(&self.run),
                0,
                engine.clone(),
            ))
        });
        self.pass(MINUTE_MS)?;
        self.wait(0, Promise::CallsAreServed, World::alarm)?;

        self.enter(Phase::Converged);
        self.pass(CONVERGED_MS)?;
        if self.run.plan.scenario == Scenario::Days && self.run.plan.nodes > 1 {
            self.move_shards_twice()?;
            self.move_leaders()?;
        }

        self.enter(Phase::Resting);
        let plan = &self.run.plan;
        let mut timeout_ms = CONVERGED_MS * plan.speeds.lag_max().as_millis() as u64 / 1000;
        if plan.workloads.contains(&Workload::Access) {
            // An open call may still have to create an access key and to delete it.
            timeout_ms += 2 * COMMAND_MS_MAX;
        }
        self.wait(timeout_ms, Promise::CallsAreServed, |world| {
            world.run.oracles.open_calls()
        })?;
        self.rest()
    }

    /// Waits until the replicas have nothing left to do, and checks what they hold.
    fn rest(&mut self) -> Option<()> {
        let run = Rc::clone(&self.run);
        let layout = self.machines[0]
            .with_engine(|engine| engine.replicas.layout())
            .expect("it has no alarm");
        let may_lag = run.plan.delays_deletions();
        self.wait(REPAIR_MS_MAX, Promise::ReplicasConverge, |_| {
            rest::unfinished(&run, &layout, may_lag)
        })?;
        rest::check(&run, &layout);

        // The deletions that were held back follow once the clocks are trusted, if all are right.
        if !may_lag || run.plan.lasting_clock_error_ms(run.plan.unlucky) != 0 {
            return Some(());
        }
        if run.draw(2) == 0 {
            self.skip(CLOCK_UNTRUSTED_MS);
        } else {
            run.members().for_each(|number| self.trust_clock(number));
        }
        self.wait(MINUTE_MS, Promise::ReplicasConverge, |_| {
            rest::unfinished(&run, &layout, false)
        })
    }

    pub(crate) fn found(&mut self) -> Option<()> {
        self.start(0..self.machines.len())?;
        self.wait(MINUTE_MS, Promise::CallsAreServed, |world| {
            let serves =
                |it: &Machine| it.with_engine(|engine| engine.control.serves()) == Some(true);
            (!world.members().iter().all(serves)).then(|| "the nodes have not met".to_owned())
        })?;

        let run = Rc::clone(&self.run);
        self.machines[0]
            .with_engine(|engine| actix_rt::spawn(operator::found(run, engine.control.clone())));
        self.wait(MINUTE_MS, Promise::CallsAreServed, World::alarm)
    }

    /// The first change has fewer copies, so it can replace all replicas of a shard. It gives them to
    /// the last machines, so also to one that has just joined, or that the second change removes.
    fn move_shards_twice(&mut self) -> Option<()> {
        let plan = &self.run.plan;
        let copies = plan.copies();
        let fewer = 1 + self.run.random().below(copies);
        let first = (plan.nodes - fewer).max(1);
        let turnover = plan.turnover;

        if turnover == Some(Turnover::Joins) {
            self.begin_turnover();
            self.wait(MINUTE_MS, Promise::CallsAreServed, World::missing_link)?;
        }
        self.move_shards(first, fewer)?;

        self.begin_turnover();
        self.move_shards(0, copies)?;
        self.finish_turnover()
    }

    fn move_shards(&mut self, first: usize, copies: usize) -> Option<()> {
        self.run.moving.set(Some(Moving::Shards));
        let version = self.change_layout(async move |run, control| {
            operator::move_shards(run, control, first, copies).await;
        })?;

        // A node publishes its deletions late, and a shard may not come back before they end.
        self.pass(2000)?;
        self.wait(MINUTE_MS, Promise::CallsAreServed, |it| {
            it.moving_to(version)
        })?;
        self.run.moving.set(None);
        Some(())
    }

    /// Lets the replicas lead in turn. The shards stay where they are.
    fn move_leaders(&mut self) -> Option<()> {
        self.run.moving.set(Some(Moving::Leaders));
        for turn in 1..=LEADER_CHANGES {
            let leader = turn % self.run.plan.copies();
            self.change_layout(async move |run, control| {
                operator::move_leaders(run, control, leader).await;
            })?;
        }
        self.run.moving.set(None);
        Some(())
    }

    /// Makes a layout change in a converged cluster. Returns the number of the new version once it
    /// is in effect at all members, or `None` if that takes too long.
    fn change_layout(
        &mut self,
        change: impl AsyncFnOnce(Rc<Run>, Control) + 'static,
    ) -> Option<u64> {
        let run = Rc::clone(&self.run);
        let control = self.machines[0].with_engine(|engine| engine.control.clone());
        let control = control.expect("it has no alarm");
        let version = control.snapshot().layout.version().number + 1;
        self.machines[0].with_engine(|_| actix_rt::spawn(change(run, control)));

        // Staging and applying wait for their turns behind the clients' commands. They have their
        // own deadlines, so the time for the steps of the change begins once the version is decided.
        self.wait(2 * COMMAND_MS_MAX, Promise::CallsAreServed, |it| {
            let newest = |engine: &Engine| engine.control.snapshot().layout.version().number;
            let is_decided = it.machines[0].with_engine(newest) == Some(version);
            (!is_decided).then(|| format!("layout {version} is not decided"))
        })?;
        self.run.note(format_args!("layout {version} is decided"));

        self.wait(MINUTE_MS, Promise::CallsAreServed, |it| {
            it.moving_to(version)
        })?;
        self.run
            .note(format_args!("layout {version} has taken over"));
        Some(version)
    }

    /// Names a member at which the layout `version` has not taken over.
    pub(crate) fn moving_to(&self, version: u64) -> Option<String> {
        let has_moved = |engine: &_| operator::has_moved_to(engine, version);
        let mut members = self.members().iter();
        let late = members.position(|it| it.with_engine(has_moved) != Some(true))?;
        Some(format!("node {late}: shards are moving"))
    }

    fn enter(&self, phase: Phase) {
        let bytes = self.run.network.delivered_bytes();
        self.run.note(format_args!(
            "{phase:?}, after {bytes} bytes between the nodes"
        ));
        self.run.phase.set(phase);
        self.run.plan.limits.apply(phase);
    }

    pub(crate) fn alarm(&self) -> Option<String> {
        self.members()
            .iter()
            .enumerate()
            .find_map(|(number, machine)| {
                let alarm = machine.enter(async |node| operator::alarm(&self.run, node));
                let alarm = alarm.unwrap_or_else(|| Some("it has exited".to_owned()))?;
                Some(format!("node {number}: {alarm}"))
            })
    }

    fn play_injected_faults(&mut self) -> Option<()> {
        let injected_faults = self.run.plan.injected_faults.clone();
        let mut agenda: Vec<_> = injected_faults
            .iter()
            .flat_map(|it| [(it.time_ms.start, it), (it.time_ms.end, it)])
            .collect();
        agenda.sort_by_key(|(at_ms, _)| *at_ms);

        let mut reached_ms = 0;
        for (at_ms, injected_fault) in agenda {
            self.run
                .next_event_ms
                .set(self.run.now_ms() + at_ms - reached_ms);
            self.pass(at_ms - reached_ms)?;
            reached_ms = at_ms;
            if at_ms == injected_fault.time_ms.start {
                self.begin(injected_fault)?;
            } else {
                self.end(injected_fault)?;
                if self.run.plan.scenario == Scenario::Takeovers {
                    // The next fault must be the only one.
                    self.wait(MINUTE_MS, Promise::CallsAreServed, World::alarm)?;
                }
            }
        }
        Some(())
    }

    fn begin(&mut self, injected_fault: &InjectedFault) -> Option<()> {
        let run = Rc::clone(&self.run);
        run.note(format_args!("begins: {injected_fault:?}"));
        if run.plan.scenario == Scenario::Takeovers {
            self.takeover = Some(Takeover::begin(&run, injected_fault));
        }
        if matches!(
            injected_fault.event,
            Event::Restart | Event::Night | Event::MovedFolder
        ) {
            self.stop(injected_fault.machines.clone())?;
        }
        if injected_fault.event == Event::LayoutChange {
            self.begin_turnover();
        }

        for number in injected_fault.machines.clone() {
            self.strike(number, injected_fault);
        }

        let hits_all = injected_fault.machines.len() == self.machines.len();
        if hits_all && matches!(injected_fault.event, Event::Night | Event::Sleep) {
            run.advance_us(1000 * injected_fault.skipped_ms);
        }
        if injected_fault.event == Event::Hour {
            self.skip(injected_fault.skipped_ms);
        }
        if injected_fault.event == Event::PausedMachine {
            self.sit_out_pause(injected_fault)?;
        }
        Some(())
    }

    /// Advances both clocks of all machines at once, because an hour of turns would cost as much as
    /// twenty runs. To the processes it is as if all of them had hung.
    fn skip(&mut self, ms: u64) {
        let since_ms = self.run.now_ms();
        for machine in &mut self.machines {
            machine.pause(Pause::Hung { since_ms });
        }
        self.run.advance_us(1000 * ms);
        self.machines.iter_mut().for_each(Machine::resume);
    }

    fn trust_clock(&self, number: usize) {
        let machine = &self.machines[number];
        if machine.clock_error_ms == 0 {
            let run = Rc::clone(&self.run);
            machine.with_engine(|it| actix_rt::spawn(operator::trust_clock(run, it.clone())));
        }
    }

    fn sit_out_pause(&mut self, injected_fault: &InjectedFault) -> Option<()> {
        let began_ms = self.run.now_ms();
        self.pass(PAUSE_MS)?;

        let number = injected_fault.machines.start;
        self.set_routes(number, injected_fault, Route::Cut);
        self.machines[number].clock_error_ms -= (self.run.now_ms() - began_ms).cast_signed();
        self.machines[number].resume();
        Some(())
    }

    fn strike(&mut self, number: usize, injected_fault: &InjectedFault) {
        let run = &self.run;
        let machine = &mut self.machines[number];
        match injected_fault.event {
            Event::Crash | Event::Restart => machine.kill(),
            Event::PowerCut | Event::Night => machine.cut_power(),
            Event::Hang => machine.pause(Pause::Hung {
                since_ms: run.now_ms(),
            }),
            Event::Sleep | Event::PausedMachine => machine.pause(Pause::Asleep),
            Event::WrongClock | Event::ClockJump => {
                machine.clock_error_ms = injected_fault.clock_error_ms;
            }
            Event::ClockForward | Event::ClockBack => machine.clock_error_ms = 0,
            Event::Hour => {}
            Event::TrustClock => self.trust_clock(number),
            Event::TornWrite => machine.disk.fail_soon(&mut run.random()),
            Event::FullDisk => machine.disk.set_space(Space::none()),
            Event::SlowDisk => {
                // A leader keeps its place if its disk is only a little slower than the others.
                let least_ms = if run.plan.scenario == Scenario::Takeovers {
                    600
                } else {
                    100
                };
                let flush = Duration::from_millis(run.random().between(least_ms, 1000));
                let flush = flush + 3 * run.plan.speeds.flush(number);
                machine.enter(async |node| node.slow_disk.set_flush(flush));
            }
            Event::StalledDisk => {
                let time = Duration::from_millis(
                    injected_fault.time_ms.end - injected_fault.time_ms.start,
                );
                machine.enter(async |node| {
                    // Only a disk without a flush time stalls.
                    node.slow_disk.set_flush(Duration::ZERO);
                    node.slow_disk.stall(time);
                });
            }
            Event::LostDisk => {
                run.last_loss_ms.set(Some(run.now_ms()));
                machine.cut_power();
                machine.disk = Disk::empty(run.draw(u64::MAX));
            }
            Event::OlderDisk => {
                run.last_loss_ms.set(Some(run.now_ms()));
                machine.cut_power();
                machine.disk = self.backups[number].copy();
            }
            Event::UnreadableRows => {
                // Checkpoints are slow, so most recent rows would otherwise be only in the journal.
                if run.draw(2) == 0 {
                    machine.enter(async |node| node.checkpoint());
                }
                machine.disk.damage_rows(run);
                // Clients overwrite most values within seconds, so only a prompt salvage is likely
                // to lose values that are still alive.
                if run.draw(2) == 0 {
                    machine.restart_if_damaged();
                }
            }
            Event::MovedFolder => machine.disk = machine.disk.copy(),
            Event::LayoutChange => {
                machine.with_engine(|engine| {
                    actix_rt::spawn(operator::change_layout(
                        Rc::clone(run),
                        engine.control.clone(),
                    ))
                });
            }
            Event::OneWayCut | Event::LinkDropout | Event::NodeDropout => {
                self.set_routes(number, injected_fault, Route::Cut);
            }
            Event::Congestion => self.set_routes(number, injected_fault, Route::Congested),
            Event::WrongMtu => self.set_routes(number, injected_fault, Route::Narrow),
        }
    }

    /// Ends an injected fault. If faults overlap, ending one fault may also end another early.
    fn end(&mut self, injected_fault: &InjectedFault) -> Option<()> {
        use Event::*;
        self.run.note(format_args!(
            "ends: {:?} at {:?}",
            injected_fault.event, injected_fault.machines
        ));
        self.takeover = None;
        let is_short_sleep =
            injected_fault.event == Sleep && injected_fault.skipped_ms <= CLOCK_CORRECTION_MS_MAX;
        let hits_all = injected_fault.machines.len() == self.machines.len();
        if is_short_sleep && hits_all && self.machines.len() > 1 {
            self.run.short_sleep_end_ms.set(Some(self.run.now_ms()));
        }

        for number in injected_fault.machines.clone() {
            let machine = &mut self.machines[number];
            match injected_fault.event {
                Crash | Restart | PowerCut | Night | LostDisk | OlderDisk | MovedFolder => {
                    self.start(number..number + 1)?;
                }
                TornWrite => {
                    machine.cut_power();
                    machine.start();
                }
                UnreadableRows => {
                    machine.restart_if_damaged();
                    machine.start();
                }
                Hang | Sleep => machine.resume(),
                PausedMachine => {
                    machine.clock_error_ms = 0;
                    self.set_routes(number, injected_fault, Route::Sound);
                }
                WrongClock | ClockJump => machine.clock_error_ms = 0,
                FullDisk => machine.disk.set_space(Space::plenty()),
                SlowDisk | StalledDisk => {
                    let flush = self.run.plan.speeds.flush(number);
                    machine.enter(async |node| node.slow_disk.set_flush(flush));
                }
                OneWayCut | LinkDropout | NodeDropout | Congestion | WrongMtu => {
                    self.set_routes(number, injected_fault, Route::Sound);
                }
                Hour | TrustClock | ClockForward | ClockBack | LayoutChange => {}
            }
        }
        Some(())
    }

    fn set_routes(&self, machine: usize, injected_fault: &InjectedFault, route: Route) {
        let peers = match injected_fault.event {
            Event::OneWayCut | Event::LinkDropout | Event::PausedMachine => {
                injected_fault.peer..injected_fault.peer + 1
            }
            _ => 0..self.machines.len(),
        };
        for peer in peers {
            self.run.network.set_route(machine, peer, route);
            if injected_fault.event != Event::OneWayCut {
                self.run.network.set_route(peer, machine, route);
            }
        }
    }

    /// Starts the nodes one after the other. If they started in the same turn, their periodic work
    /// would stay in step for good, and no client could see one replica ahead of another.
    fn start(&mut self, machines: Range<usize>) -> Option<()> {
        for at in machines {
            self.machines[at].start();
            self.pass(self.run.draw(START_GAP_MS_MAX))?;
        }
        Some(())
    }

    /// Stops the nodes gracefully, all at once.
    pub(crate) fn stop(&mut self, machines: Range<usize>) -> Option<()> {
        let running: Vec<usize> = machines
            .filter(|at| self.machines[*at].has_process())
            .collect();
        for at in &running {
            self.machines[*at].resume();
            self.machines[*at].enter(async |node| node.stop.notify_one());
        }

        self.wait(MINUTE_MS, Promise::CallsAreServed, |world| {
            let left = running
                .iter()
                .find(|at| world.machines[**at].has_process())?;
            Some(format!("node {left} does not stop"))
        })?;
        for at in running {
            self.machines[at].disk.close_clean();
        }
        Some(())
    }

    /// Lets time pass until there is no `obstacle`. One that outlasts `ms_max` breaks `promise`.
    pub(crate) fn wait(
        &mut self,
        ms_max: u64,
        promise: Promise,
        obstacle: impl Fn(&World) -> Option<String>,
    ) -> Option<()> {
        let deadline_ms = self.run.now_ms() + ms_max;
        while let Some(obstacle) = obstacle(self) {
            if self.run.now_ms() >= deadline_ms {
                self.run.fail(promise, obstacle);
            }
            self.pass(500)?;
        }
        Some(())
    }

    pub(crate) fn pass(&mut self, ms: u64) -> Option<()> {
        let end_ms = self.run.now_ms() + ms;
        while self.run.broken.get().is_none() {
            if self.run.now_ms() >= end_ms {
                return Some(());
            }
            self.give_turns();
            if let Some(takeover) = &mut self.takeover {
                takeover.check(&self.run, &self.machines);
            }
            if let Some(panic) = trace::take_panic() {
                self.run.fail(Promise::NothingPanics, panic);
            }
        }
        None
    }

    /// Makes a call at one node. It must succeed.
    pub(crate) fn call<T: 'static>(
        &mut self,
        machine: usize,
        call: impl AsyncFnOnce(Engine) -> Result<T, Box<dyn Error>> + 'static,
    ) -> Option<T> {
        let result = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&result);
        self.machines[machine].with_engine(|engine| {
            let engine = engine.clone();
            actix_rt::spawn(async move { slot.replace(Some(call(engine).await)) })
        });

        let is_open = |_: &World| result.borrow().is_none().then(|| "a call hangs".to_owned());
        self.wait(30_000, Promise::CallsAreServed, is_open)?;
        let failed = |error| self.run.fail(Promise::CallsAreServed, error);
        result.take()?.map_err(failed).ok()
    }

    /// Gives each machine one turn.
    fn give_turns(&mut self) {
        let now_us = self.run.now_us();
        let quiet_us = self.run.network.deliver(now_us) - now_us;
        if quiet_us == 0 {
            self.delivered_us = now_us;
        }
        let turn_us = self.turn_us(quiet_us);

        // The timers of a process count whole milliseconds.
        let length = Duration::from_millis((now_us + turn_us) / 1000 - now_us / 1000);
        for machine in &mut self.machines {
            machine.take_turn(length);
        }
        self.run.advance_us(turn_us);
        self.simulated_us += turn_us;
    }

    /// Turns are short while the nodes talk, and long in between. The next packet arrives in
    /// `quiet_us`.
    fn turn_us(&self, quiet_us: u64) -> u64 {
        // Long turns stretch the round trips, which nobody notices unless a client has stayed.
        let is_unobserved = match self.run.phase.get() {
            Phase::Converging => !self.run.plan.workloads.contains(&Workload::Listeners),
            Phase::Resting => true,
            Phase::Founding | Phase::Eventful | Phase::Repairing | Phase::Converged => false,
        };
        if is_unobserved {
            return quiet_us.clamp(TURN_US_MAX, IDLE_TURN_US_MAX);
        }

        // An answer that waits for a flush or a short pause must not wait for a long turn too. So
        // the turns grow with the silence.
        let speeds = &self.run.plan.speeds;
        let silent_us = self.run.now_us() - self.delivered_us;
        let longest_us = (3 * silent_us).max(speeds.flush_us).max(1000);
        let shortest_us = speeds.shortest_turn_us();
        quiet_us.min(longest_us).clamp(shortest_us, TURN_US_MAX)
    }
}
