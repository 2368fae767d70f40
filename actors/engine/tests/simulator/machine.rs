//! A simulated machine: a disk, a wall clock, and at most one process. The process has its own
//! runtime, whose paused time is its monotonic clock. The process runs only when the simulator
//! gives the machine a turn, and a crash drops it.

use crate::clients;
use crate::disk::Disk;
use crate::node::Node;
use crate::plan::Scenario;
use crate::run::{Promise, Run};
use crate::trace;
use actix::{System, SystemRunner};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::{advance, sleep};
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::process::{self, ProcessState};
use troupe_engine::Engine;

/// How often the tasks of a process run in a turn in which its time stands still. A message passes
/// several tasks on its way from one socket to the next.
const ROUNDS_WITHOUT_TIME: usize = 4;

pub(crate) struct Machine {
    run: Rc<Run>,
    number: usize,
    process: Option<Process>,
    last_boot: u64,
    pub(crate) disk: Disk,
    /// How far the wall clock is ahead of the true time.
    pub(crate) clock_error_ms: i64,
}

struct Process {
    node: Rc<Node>,
    runtime: SystemRunner,
    state: Rc<ProcessState>,
    pause: Option<Pause>,
}

/// Why a process gets no turns.
#[derive(Clone, Copy)]
pub(crate) enum Pause {
    /// Its monotonic clock goes on, and the system still accepts its connections.
    Hung { since_ms: u64 },
    /// The machine is suspended, and its monotonic clock stands still.
    Asleep,
}

impl Machine {
    pub(crate) fn new(run: &Rc<Run>, number: usize) -> Machine {
        let disk = Disk::empty(run.draw(u64::MAX));
        let clock_error_ms = run.plan.first_clock_error_ms(number);
        let machine = Machine {
            run: Rc::clone(run),
            number,
            process: None,
            last_boot: 0,
            disk,
            clock_error_ms,
        };
        if let Some(stopped_ms) = run.plan.stopped_before_ms {
            let last_time = WallMs(machine.wall().0 - stopped_ms);
            machine.disk.set_last_time(last_time);
        }
        machine
    }

    /// Starts a process, unless there is one, or the machine is not in service.
    pub(crate) fn start(&mut self) {
        if self.has_process() || !self.run.standing(self.number).is_in_service() {
            return;
        }
        self.run.network.set_silent(self.number, false);
        let wall = self.wall();
        self.last_boot = wall.0.max(self.last_boot + 1);

        let runtime = System::with_tokio_rt(|| {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder
                .enable_time()
                .start_paused(true)
                .build()
                .expect("it needs no thread")
        });
        let state = Rc::new(if self.run.plan.maintains_all_shards {
            ProcessState::default()
        } else {
            ProcessState::using(clients::shards())
        });
        process::simulate(Rc::clone(&state));
        let node = runtime.block_on(async {
            simulate_clocks(wall);
            Node::spawn(&self.run, self.number, self.last_boot, &mut self.disk)
        });
        self.process = node.map(|node| Process {
            node,
            runtime,
            state,
            pause: None,
        });

        // The node asks for `Arbiter::current`, which is this runtime's only until the next start.
        self.enter(async |_| yield_now().await);
    }

    pub(crate) fn has_process(&self) -> bool {
        self.process.is_some()
    }

    /// Lets the process run for this long, which is a whole number of milliseconds.
    pub(crate) fn take_turn(&mut self, length: Duration) {
        if self.process.as_ref().is_some_and(|it| it.pause.is_some()) {
            return;
        }
        let has_exited = self.enter(async |node| {
            if length.is_zero() {
                for _ in 0..ROUNDS_WITHOUT_TIME {
                    yield_now().await;
                }
            } else {
                sleep(length).await;
            }
            if self.run.plan.scenario != Scenario::Rollbacks {
                self.disk.history.borrow_mut().check(&self.run, node);
            }
            node.has_exited()
        });
        if let Some(error) = self.disk.damage().false_report() {
            self.run.fail(Promise::NoDamageIsInvented, error);
        }
        if has_exited == Some(true) {
            self.kill();
        }
    }

    pub(crate) fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            process::simulate(Rc::clone(&process.state));
        }
    }

    /// Stands for the background page check. If the tree has an unreadable range, the node restarts
    /// and salvages its store.
    pub(crate) fn restart_if_damaged(&mut self) {
        self.disk.damage().check_all_pages();
        if self.disk.damage().is_detected() {
            self.kill();
            self.start();
        }
    }

    pub(crate) fn cut_power(&mut self) {
        self.run.network.set_silent(self.number, true);
        self.kill();
        self.disk.cut_power(&mut self.run.random());
    }

    pub(crate) fn pause(&mut self, pause: Pause) {
        if let Some(process) = self.process.as_mut().filter(|it| it.pause.is_none()) {
            process.pause = Some(pause);
            self.run
                .network
                .set_silent(self.number, matches!(pause, Pause::Asleep));
        }
    }

    pub(crate) fn resume(&mut self) {
        let Some(process) = &mut self.process else {
            return;
        };
        self.run.network.set_silent(self.number, false);
        if let Some(Pause::Hung { since_ms }) = process.pause.take() {
            let missed_ms = self.run.now_ms() - since_ms;
            self.enter(async |_| {
                simulate_clocks(WallMs(self.wall().0 - missed_ms));
                advance(Duration::from_millis(missed_ms)).await;
            });
        }
    }

    /// Runs `work` within the process, if there is one.
    pub(crate) fn enter<T>(&self, work: impl AsyncFnOnce(&Node) -> T) -> Option<T> {
        let process = self.process.as_ref()?;
        process::simulate(Rc::clone(&process.state));
        trace::set_node(Some(self.number));
        let result = process.runtime.block_on(async {
            simulate_clocks(self.wall());
            work(&process.node).await
        });
        trace::set_node(None);
        Some(result)
    }

    /// The same, if its engine has started.
    pub(crate) fn with_engine<T>(&self, work: impl FnOnce(&Engine) -> T) -> Option<T> {
        self.enter(async |node| node.engine.get().map(work))?
    }

    fn wall(&self) -> WallMs {
        let error_ms = self.clock_error_ms + self.run.plan.lasting_clock_error_ms(self.number);
        WallMs(self.run.true_wall().0.saturating_add_signed(error_ms))
    }
}
