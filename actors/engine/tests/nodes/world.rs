//! Plays a plan: gives the machines their turns, and makes the episodes happen.

use crate::disk::Disk;
use crate::machine::{Machine, Pause};
use crate::network::Route;
use crate::plan::{Episode, Event, Scenario};
use crate::run::{Phase, Promise, Run};
use crate::takeover::Takeover;
use crate::{clients, operator, rest, trace};
use std::cell::RefCell;
use std::error::Error;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use troupe_engine::Engine;
use troupe_test_kit::disk::space::Space;

/// The longest turn. What a node sends arrives after its turn, so this adds to the latency.
const TURN_MS_MAX: u64 = 40;

/// The same while no client calls.
const IDLE_TURN_MS_MAX: u64 = 100;

const MINUTE_MS: u64 = 60_000;
const NIGHT_MS: u64 = 8 * 60 * MINUTE_MS;
const PAUSE_MS: u64 = 16_000;

/// From the backup to the first episode. By then the peers have saved that the node is ahead of
/// its backup. Before that, nobody could notice a restore.
pub(crate) const BACKUP_AGE_MS: u64 = 8000;

/// How long every call must succeed.
const SETTLED_MS: u64 = 10_000;

/// How long anti-entropy may take to refill a disk, to move shards, or to make replicas equal.
pub(crate) const REPAIR_MS_MAX: u64 = 10 * MINUTE_MS;

pub(crate) struct World {
    run: Rc<Run>,
    pub(crate) machines: Vec<Machine>,
    backups: Vec<Disk>,
    takeover: Option<Takeover>,
    /// The time that has passed in turns, and so without nights.
    pub(crate) simulated_ms: u64,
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
            simulated_ms: 0,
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
        self.play_episodes()?;
        if self.run.plan.scenario == Scenario::Takeovers {
            return Some(());
        }

        self.machines.iter_mut().for_each(Machine::start);
        if self.run.plan.scenario == Scenario::Faults {
            self.enter(Phase::Repairing);
            self.wait(REPAIR_MS_MAX, Promise::CallsAreServed, World::alarm)?;
        }

        self.enter(Phase::Settling);
        self.machines[0].with_engine(|engine| {
            actix_rt::spawn(clients::delete_last(
                Rc::clone(&self.run),
                0,
                engine.clone(),
            ))
        });
        self.pass(MINUTE_MS)?;
        self.wait(0, Promise::CallsAreServed, World::alarm)?;

        self.enter(Phase::Settled);
        self.pass(SETTLED_MS)?;
        if self.run.plan.scenario == Scenario::Days && self.run.plan.nodes > 1 {
            // With fewer copies, a change can replace all replicas of a shard.
            let copies = self.run.plan.copies();
            let fewer = 1 + self.run.random().below(copies);
            let first = (self.run.plan.nodes - fewer).max(1);
            self.move_shards(first, fewer)?;
            self.move_shards(0, copies)?;
        }

        self.enter(Phase::Resting);
        self.wait(SETTLED_MS, Promise::CallsAreServed, |world| {
            world.run.oracles.open_calls()
        })?;
        let layout = self.machines[0]
            .with_engine(|engine| engine.replicas.layout())
            .expect("it has no alarm");
        self.wait(REPAIR_MS_MAX, Promise::ReplicasConverge, |world| {
            rest::unfinished(&world.run, &layout)
        })?;
        rest::check(&self.run, &layout);
        Some(())
    }

    pub(crate) fn found(&mut self) -> Option<()> {
        self.machines.iter_mut().for_each(Machine::start);
        self.wait(MINUTE_MS, Promise::CallsAreServed, |world| {
            let serves =
                |it: &Machine| it.with_engine(|engine| engine.control.serves()) == Some(true);
            (!world.machines.iter().all(serves)).then(|| "the nodes have not met".to_owned())
        })?;

        let run = Rc::clone(&self.run);
        self.machines[0]
            .with_engine(|engine| actix_rt::spawn(operator::found(run, engine.control.clone())));
        self.wait(MINUTE_MS, Promise::CallsAreServed, World::alarm)
    }

    /// Changes the layout of a settled cluster, whose clients call without a pause meanwhile.
    fn move_shards(&mut self, first: usize, copies: usize) -> Option<()> {
        let run = Rc::clone(&self.run);
        let control = self.machines[0].with_engine(|engine| engine.control.clone());
        let control = control.expect("it has no alarm");
        let version = control.snapshot().layout.version().number + 1;
        self.machines[0]
            .with_engine(|_| actix_rt::spawn(operator::move_shards(run, control, first, copies)));

        self.run.is_moving.set(true);
        let moving = |world: &World| {
            let has_moved = |engine: &_| operator::has_moved_to(engine, version);
            let mut machines = world.machines.iter();
            let late = machines.position(|it| it.with_engine(has_moved) != Some(true))?;
            Some(format!("node {late}: shards are moving"))
        };
        self.wait(MINUTE_MS, Promise::CallsAreServed, moving)?;

        // A node publishes its deletions late, and a shard may not come back before they end.
        self.pass(2000)?;
        self.wait(MINUTE_MS, Promise::CallsAreServed, moving)?;
        self.run.is_moving.set(false);
        Some(())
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
        self.machines
            .iter()
            .enumerate()
            .find_map(|(number, machine)| {
                let alarm = machine.enter(async |node| operator::alarm(&self.run, node));
                let alarm = alarm.unwrap_or_else(|| Some("it has exited".to_owned()))?;
                Some(format!("node {number}: {alarm}"))
            })
    }

    fn play_episodes(&mut self) -> Option<()> {
        let episodes = self.run.plan.episodes.clone();
        let mut agenda: Vec<_> = episodes
            .iter()
            .flat_map(|it| [(it.time_ms.start, it), (it.time_ms.end, it)])
            .collect();
        agenda.sort_by_key(|(at_ms, _)| *at_ms);

        let mut reached_ms = 0;
        for (at_ms, episode) in agenda {
            self.run
                .next_event_ms
                .set(self.run.now_ms() + at_ms - reached_ms);
            self.pass(at_ms - reached_ms)?;
            reached_ms = at_ms;
            if at_ms == episode.time_ms.start {
                self.begin(episode)?;
            } else {
                self.end(episode);
                if self.run.plan.scenario == Scenario::Takeovers {
                    // The next fault must be the only one.
                    self.wait(MINUTE_MS, Promise::CallsAreServed, World::alarm)?;
                }
            }
        }
        Some(())
    }

    fn begin(&mut self, episode: &Episode) -> Option<()> {
        let run = Rc::clone(&self.run);
        run.note(format_args!("begins: {episode:?}"));
        if run.plan.scenario == Scenario::Takeovers {
            self.takeover = Some(Takeover::begin(&run, episode));
        }
        if matches!(
            episode.event,
            Event::Restart | Event::Night | Event::MovedFolder
        ) {
            self.stop(episode.machines.clone())?;
        }

        for number in episode.machines.clone() {
            self.strike(number, episode);
        }

        let hits_all = episode.machines.len() == self.machines.len();
        if hits_all && matches!(episode.event, Event::Night | Event::Sleep) {
            run.advance(NIGHT_MS);
        }
        if episode.event == Event::PausedMachine {
            self.sit_out_pause(episode)?;
        }
        Some(())
    }

    fn sit_out_pause(&mut self, episode: &Episode) -> Option<()> {
        let began_ms = self.run.now_ms();
        self.pass(PAUSE_MS)?;

        let number = episode.machines.start;
        self.set_routes(number, episode, Route::Cut);
        self.machines[number].clock_error_ms -= (self.run.now_ms() - began_ms).cast_signed();
        self.machines[number].resume();
        Some(())
    }

    fn strike(&mut self, number: usize, episode: &Episode) {
        let run = &self.run;
        let machine = &mut self.machines[number];
        match episode.event {
            Event::Crash | Event::Restart => machine.kill(),
            Event::PowerCut | Event::Night => machine.cut_power(),
            Event::Hang => machine.pause(Pause::Hung {
                since_ms: run.now_ms(),
            }),
            Event::Sleep | Event::PausedMachine => machine.pause(Pause::Asleep),
            Event::WrongClock | Event::ClockJump => machine.clock_error_ms = episode.clock_error_ms,
            Event::ClockForward | Event::ClockBack => machine.clock_error_ms = 0,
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
                machine.enter(async |node| node.slow_disk.set_flush(flush));
            }
            Event::StalledDisk => {
                let time = Duration::from_millis(episode.time_ms.end - episode.time_ms.start);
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
                self.set_routes(number, episode, Route::Cut);
            }
            Event::Congestion => self.set_routes(number, episode, Route::Congested),
            Event::WrongMtu => self.set_routes(number, episode, Route::Narrow),
        }
    }

    /// Where episodes overlap, the end of one may end another early.
    fn end(&mut self, episode: &Episode) {
        use Event::*;
        self.run.note(format_args!(
            "ends: {:?} at {:?}",
            episode.event, episode.machines
        ));
        self.takeover = None;
        for number in episode.machines.clone() {
            let machine = &mut self.machines[number];
            match episode.event {
                Crash | Restart | PowerCut | Night | LostDisk | OlderDisk | MovedFolder => {
                    machine.start();
                }
                TornWrite => {
                    machine.cut_power();
                    machine.start();
                }
                Hang | Sleep => machine.resume(),
                PausedMachine => {
                    machine.clock_error_ms = 0;
                    self.set_routes(number, episode, Route::Sound);
                }
                WrongClock | ClockJump => machine.clock_error_ms = 0,
                FullDisk => machine.disk.set_space(Space::plenty()),
                SlowDisk | StalledDisk => {
                    machine
                        .enter(async |node| node.slow_disk.set_flush(self.run.plan.flush(number)));
                }
                OneWayCut | LinkDropout | NodeDropout | Congestion | WrongMtu => {
                    self.set_routes(number, episode, Route::Sound);
                }
                ClockForward | ClockBack | LayoutChange => {}
            }
        }
    }

    fn set_routes(&self, machine: usize, episode: &Episode, route: Route) {
        let peers = match episode.event {
            Event::OneWayCut | Event::LinkDropout | Event::PausedMachine => {
                episode.peer..episode.peer + 1
            }
            _ => 0..self.machines.len(),
        };
        for peer in peers {
            self.run.network.set_route(machine, peer, route);
            if episode.event != Event::OneWayCut {
                self.run.network.set_route(peer, machine, route);
            }
        }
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
        let outcome = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&outcome);
        self.machines[machine].with_engine(|engine| {
            let engine = engine.clone();
            actix_rt::spawn(async move { slot.replace(Some(call(engine).await)) })
        });

        let is_open = |_: &World| {
            outcome
                .borrow()
                .is_none()
                .then(|| "a call hangs".to_owned())
        };
        self.wait(30_000, Promise::CallsAreServed, is_open)?;
        let failed = |error| self.run.fail(Promise::CallsAreServed, error);
        outcome.take()?.map_err(failed).ok()
    }

    /// Gives each machine one turn. Turns are short while the nodes talk, and long in between.
    fn give_turns(&mut self) {
        let Run { network, plan, .. } = &*self.run;
        let now_ms = self.run.now_ms();
        let quiet_ms = network.deliver(now_ms) - now_ms;
        let turn_ms = match self.run.phase.get() {
            Phase::Settling | Phase::Resting => quiet_ms.clamp(TURN_MS_MAX, IDLE_TURN_MS_MAX),
            _ => quiet_ms.clamp(plan.latency_ms, TURN_MS_MAX),
        };

        for machine in &mut self.machines {
            machine.take_turn(Duration::from_millis(turn_ms));
        }
        self.run.advance(turn_ms);
        self.simulated_ms += turn_ms;
    }
}
