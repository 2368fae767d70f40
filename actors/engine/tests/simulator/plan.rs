//! The plan that a seed determines before a run begins: the cluster, its faults, and their times.
//!
//! Each seed uses only a few kinds of events and of clients. These kinds then interact in many
//! orders, and no other kind masks their effects (Groce and others, "Swarm Testing", 2012).

use crate::clients::items::{NOTES, PARTITIONS, SESSIONS};
use crate::limits::TinyLimits;
use crate::options::Options;
use crate::speeds::{Speeds, of_any_magnitude};
use std::ops::Range;
use troupe_base::limits::{CLOCK_START_GAP_MS_MAX, TOMBSTONE_DELAY_MS_DEFAULT};
use troupe_test_fakes::random::Random;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

/// The largest error that a majority of the clocks may have. A step from one such error to the
/// opposite one is still a correction, for which no call is refused.
const COMMON_ERROR_MS_MAX: u64 = 295_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scenario {
    /// Faults that overlap. Clients may be refused, but never misled.
    Faults,
    /// Ordinary days, one event after the other. What loses nothing costs nothing. In the end
    /// the shards move twice, and no call may fail meanwhile.
    Days,
    /// One fault after the other, while clients send only transactions, and may not wait long.
    /// The layout makes the first machine their leader.
    Takeovers,
    /// Values expire in a cluster, while one of its clocks is wrong by any amount, or all are by
    /// minutes.
    Clocks,
    /// All disks go back, between steps that lose nothing. See `history`.
    Rollbacks,
}

/// A kind of client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Workload {
    Notes,
    Subscribers,
    Sessions,
    Transfers,
    Jobs,
    Access,
    Listeners,
    Counter,
    Locks,
}

/// What holds from the first message of a run to its last check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// The round trips of the unlucky machine are longer than the others.
    Triangle,
    /// Each machine sends 2 to 8 Mbit/s.
    ThinUplink,
    /// The flushes of the unlucky machine are slower than the others.
    OneSlowFlush,
    /// The clock of the unlucky machine is wrong by an hour.
    OneClockAhead,
    OneClockBehind,
}

/// What becomes of the last machine, if it is not a member throughout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Turnover {
    /// It is switched on for the first layout change.
    Joins,
    /// A layout change removes it, and then it is switched off.
    Leaves,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Event {
    Crash,
    PowerCut,
    /// The disk fails in the middle of an operation, and later the power does.
    TornWrite,
    FullDisk,
    SlowDisk,
    StalledDisk,
    LostDisk,
    /// The folder is replaced by a copy from the beginning of the run.
    OlderDisk,
    /// A range of rows in the tree becomes unreadable. The node stops soon after a read has failed,
    /// and salvages its store at its next start.
    UnreadableRows,
    Hang,
    /// One wall clock steps by seconds or minutes and later returns, or all do together.
    WrongClock,
    /// The unlucky machine's does, by anything from seconds to a year.
    ClockJump,
    /// The unlucky machine stands still with both its clocks, until its links are lost. For a
    /// while it then lacks one peer, and its clock is not set.
    PausedMachine,
    OneWayCut,
    Congestion,
    /// All links of a node lose large packets.
    WrongMtu,
    /// Other nodes are to store the shards.
    LayoutChange,
    Restart,
    /// All nodes are stopped, and switched off for minutes or hours.
    Night,
    /// One machine is suspended for a while, or all are for minutes or hours.
    Sleep,
    /// Both clocks of all machines advance by about an hour, in one step.
    Hour,
    /// An operator runs `trust-clock` at one node or all, unless its clock is wrong.
    TrustClock,
    /// Clocks that have been minutes behind are set right.
    ClockForward,
    /// Clocks that have been minutes ahead are set right.
    ClockBack,
    /// A node is stopped, and started on a copy of its folder.
    MovedFolder,
    /// Two nodes cannot reach each other.
    LinkDropout,
    /// A node reaches no other.
    NodeDropout,
}

impl Scenario {
    pub(crate) const ALL: [Scenario; 5] = [
        Scenario::Faults,
        Scenario::Days,
        Scenario::Takeovers,
        Scenario::Clocks,
        Scenario::Rollbacks,
    ];

    pub(crate) fn events(self) -> &'static [Event] {
        use Event::*;
        match self {
            Scenario::Faults => &[
                Crash,
                PowerCut,
                TornWrite,
                FullDisk,
                SlowDisk,
                StalledDisk,
                LostDisk,
                OlderDisk,
                UnreadableRows,
                Hang,
                WrongClock,
                OneWayCut,
                Congestion,
                WrongMtu,
                LayoutChange,
                Restart,
                LinkDropout,
                NodeDropout,
            ],
            Scenario::Days => &[
                Restart,
                Night,
                Sleep,
                Hour,
                TrustClock,
                ClockForward,
                ClockBack,
                MovedFolder,
                LinkDropout,
                NodeDropout,
            ],
            Scenario::Takeovers => &[
                Crash,
                SlowDisk,
                StalledDisk,
                WrongMtu,
                LinkDropout,
                NodeDropout,
            ],
            Scenario::Rollbacks => &[],
            Scenario::Clocks => &[
                ClockJump,
                WrongClock,
                Hour,
                TrustClock,
                PausedMachine,
                Crash,
                Restart,
                Hang,
                Sleep,
                SlowDisk,
                NodeDropout,
            ],
        }
    }

    fn sizes(self) -> &'static [usize] {
        match self {
            Scenario::Faults => &[1, 2, 3, 3, 3, 4, 4, 5],
            Scenario::Days => &[1, 1, 2, 3, 3, 3, 4, 5],
            Scenario::Takeovers => &[3],
            Scenario::Clocks => &[3, 3, 3, 4],
            Scenario::Rollbacks => &[1, 2, 2, 3, 3, 4, 5],
        }
    }

    fn workloads(self) -> &'static [Workload] {
        match self {
            Scenario::Faults | Scenario::Days => &Workload::ALL,
            Scenario::Takeovers => &[Workload::Transfers],
            Scenario::Clocks => &[Workload::Sessions, Workload::Listeners, Workload::Locks],
            Scenario::Rollbacks => &[],
        }
    }

    /// Half of the runs have none.
    fn draw_condition(self, nodes: usize, random: &mut Random) -> Option<Condition> {
        use Condition::*;
        let mut conditions = vec![Triangle, ThinUplink, OneSlowFlush];
        if self == Scenario::Faults && nodes >= 3 {
            conditions.extend([OneClockAhead, OneClockBehind]);
        }
        let has_one = self != Scenario::Takeovers && random.percent(50);
        has_one.then(|| *random.pick(&conditions))
    }

    /// Three machines stay, so that each shard keeps its copies.
    fn draw_turnover(self, nodes: usize, random: &mut Random) -> Option<Turnover> {
        let turnover = *random.pick(&[None, Some(Turnover::Joins), Some(Turnover::Leaves)]);
        turnover.filter(|_| nodes > 3 && matches!(self, Scenario::Faults | Scenario::Days))
    }
}

impl Workload {
    pub(crate) const ALL: [Workload; 9] = [
        Workload::Notes,
        Workload::Subscribers,
        Workload::Sessions,
        Workload::Transfers,
        Workload::Jobs,
        Workload::Access,
        Workload::Listeners,
        Workload::Counter,
        Workload::Locks,
    ];
}

impl Event {
    fn loses_data(self) -> bool {
        matches!(
            self,
            Event::LostDisk | Event::OlderDisk | Event::UnreadableRows
        )
    }

    fn corrects_clocks(self) -> bool {
        matches!(self, Event::ClockForward | Event::ClockBack)
    }

    fn nodes_min(self) -> usize {
        use Event::*;
        match self {
            LayoutChange => 4,
            LostDisk | OlderDisk | UnreadableRows | ClockJump | PausedMachine => 3,
            OneWayCut | Congestion | WrongMtu | LinkDropout | NodeDropout => 2,
            _ => 1,
        }
    }
}

/// One occurrence of an event.
#[derive(Clone, Debug)]
pub(crate) struct InjectedFault {
    pub(crate) event: Event,
    /// One machine, or all.
    pub(crate) machines: Range<usize>,
    /// The other end, if it happens to a link.
    pub(crate) peer: usize,
    /// How far the wall clock is ahead, if it happens to one.
    pub(crate) clock_error_ms: i64,
    /// How much time passes without turns, if it happens to all machines.
    pub(crate) skipped_ms: u64,
    /// Counted without nights and pauses, and without the time that nodes take to stop.
    pub(crate) time_ms: Range<u64>,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: usize,
    /// The first so many nodes begin with a capacity, and the others as gateways.
    pub(crate) storage_nodes: usize,
    pub(crate) turnover: Option<Turnover>,
    pub(crate) speeds: Speeds,
    /// For how long all machines were switched off before the run, if it begins in the hour in which
    /// their clocks are untrusted.
    pub(crate) stopped_before_ms: Option<u64>,
    /// Only this machine loses data, or has a clock that is far off: nothing is promised about two.
    pub(crate) unlucky: usize,
    pub(crate) condition: Option<Condition>,
    pub(crate) workloads: Vec<Workload>,
    /// The partitions that range polls and watches follow.
    pub(crate) followed: &'static [&'static str],
    /// One workload meets one or two kinds of events, with a tenth of the usual pauses.
    pub(crate) is_busy: bool,
    pub(crate) limits: TinyLimits,
    pub(crate) tombstone_delay_ms: u64,
    /// The longest pause between two steps of a checkpoint.
    pub(crate) checkpoint_interval_ms: u64,
    /// Whether the nodes also compare and sweep the shards that stay empty, as real ones do.
    pub(crate) maintains_all_shards: bool,
    pub(crate) injected_faults: Vec<InjectedFault>,
}

impl Plan {
    pub(crate) fn draw(options: &Options, random: &mut Random) -> Plan {
        let scenario = options.scenario;
        let nodes = options.nodes.unwrap_or(*random.pick(scenario.sizes()));
        let unlucky = random.below(nodes.min(3));
        let condition = scenario.draw_condition(nodes, random);
        let stop_ms = of_any_magnitude(random, CLOCK_START_GAP_MS_MAX + 1..=30 * 24 * HOUR_MS);
        let short_delay_ms = random.between(10_000, 30_000);
        let workload_count = if scenario == Scenario::Clocks { 1 } else { 2 };
        let mut plan = Plan {
            scenario,
            nodes,
            storage_nodes: nodes.min(3 + random.below(3)),
            turnover: scenario.draw_turnover(nodes, random),
            speeds: Speeds::draw(options, condition, unlucky, random),
            stopped_before_ms: random.percent(30).then_some(stop_ms),
            unlucky,
            condition,
            workloads: some_of(scenario.workloads().to_vec(), workload_count, random),
            followed: random.pick::<&[&str]>(&[&[NOTES], &[SESSIONS], &PARTITIONS, &PARTITIONS]),
            is_busy: false,
            limits: TinyLimits::default(),
            tombstone_delay_ms: *random.pick(&[short_delay_ms, TOMBSTONE_DELAY_MS_DEFAULT]),
            checkpoint_interval_ms: of_any_magnitude(random, 1000..=16_000),
            maintains_all_shards: options.maintains_all_shards,
            injected_faults: Vec::new(),
        };
        plan.draw_pressure(options);
        if let Some(workload) = options.workload {
            plan.workloads = vec![workload];
        }

        // A separate generator keeps the beginning of a run the same when fewer faults are
        // injected.
        let mut random = Random::new(random.next());
        let events = plan.draw_events(&options.only, &mut random);
        while !events.is_empty() && plan.injected_faults.len() < options.injected_faults {
            let injected_fault = plan.next_injected_fault(*random.pick(&events), &mut random);
            plan.injected_faults.push(injected_fault);
        }
        plan.keep_awake_while_behind();

        // Replicas judge a marker by its date, so the delay must be far longer than the clocks'
        // errors. Otherwise the marker of a device that was away can look new.
        if plan.workloads.contains(&Workload::Subscribers) && plan.clock_spread_ms() > 0 {
            plan.tombstone_delay_ms = TOMBSTONE_DELAY_MS_DEFAULT;
        }
        plan
    }

    /// After a sleep a node dates values by its own clock, until it hears a peer. Nothing is
    /// promised if that clock is behind, so such a machine hangs instead.
    fn keep_awake_while_behind(&mut self) {
        const GOSSIP_MS: u64 = 3000;
        let mut jumps = self.injected_faults.clone();
        jumps.retain(|it| it.event == Event::ClockJump && it.clock_error_ms < 0);

        for injected_fault in &mut self.injected_faults {
            let Range { start, end } = injected_fault.time_ms;
            let is_near = |jump: &InjectedFault| {
                jump.time_ms.start < end + GOSSIP_MS && start < jump.time_ms.end
            };
            if injected_fault.event == Event::Sleep && jumps.iter().any(is_near) {
                injected_fault.event = Event::Hang;
            }
        }
    }

    /// A quarter of the runs are busy, and half have tiny limits.
    fn draw_pressure(&mut self, options: &Options) {
        // In these scenarios every call has a deadline, which holds for the usual pace and limits.
        if matches!(self.scenario, Scenario::Takeovers | Scenario::Rollbacks) {
            return;
        }

        // A separate generator ensures that `--limits usual` changes neither the cluster nor the
        // injected faults.
        let mut random = Random::new(!options.seed);
        self.is_busy = options.is_busy.unwrap_or(random.percent(25));
        if self.is_busy {
            self.workloads = vec![*random.pick(&self.workloads)];
        }
        if options.has_tiny_limits.unwrap_or(random.percent(50)) {
            self.limits = TinyLimits::draw(self.scenario, &mut random);
        }
    }

    fn draw_events(&self, only: &[Event], random: &mut Random) -> Vec<Event> {
        let is_possible = |event: &Event| event.nodes_min() <= self.nodes;
        if !only.is_empty() {
            return only.iter().copied().filter(is_possible).collect();
        }

        let mut events = self.scenario.events().to_vec();
        events.retain(is_possible);
        let count = match self.scenario {
            // With the event that is added below, they are at most two.
            _ if self.is_busy && (self.nodes > 3 || self.scenario == Scenario::Clocks) => 1,
            _ if self.is_busy => 1 + random.below(2),
            Scenario::Faults | Scenario::Days => 2 + random.below(3),
            Scenario::Takeovers | Scenario::Clocks => 1 + random.below(2),
            Scenario::Rollbacks => 0,
        };
        let mut events = some_of(events, count, random);

        // These are what such runs are for.
        match self.scenario {
            Scenario::Faults => events.push(Event::LayoutChange),
            Scenario::Clocks => events.push(Event::ClockJump),
            Scenario::Days | Scenario::Takeovers | Scenario::Rollbacks => {}
        }
        events.retain(is_possible);

        // The date of a value could not show whether a pause or a common step has made it early.
        if events.contains(&Event::PausedMachine) {
            events.retain(|event| *event != Event::WrongClock);
        }
        events
    }

    fn next_injected_fault(&self, event: Event, random: &mut Random) -> InjectedFault {
        let machine = match event {
            _ if event.loses_data() => self.unlucky,
            Event::PausedMachine => self.unlucky,
            Event::ClockJump | Event::Sleep if self.scenario == Scenario::Clocks => self.unlucky,
            _ if self.scenario == Scenario::Takeovers && random.percent(30) => 0,
            // Peers remember a node that fails again and again.
            _ if random.percent(40) => self.unlucky,
            _ => random.below(self.nodes),
        };
        let hits_all = match event {
            Event::Night | Event::Hour => true,
            Event::TrustClock => random.percent(50),
            _ if self.scenario == Scenario::Clocks => event == Event::WrongClock,
            Event::Sleep | Event::WrongClock | Event::ClockForward | Event::ClockBack => {
                random.percent(50)
            }
            Event::PowerCut | Event::Restart | Event::Congestion => random.percent(25),
            _ => false,
        };

        let error_ms_max = *random.pick(&[10_000, COMMON_ERROR_MS_MAX, COMMON_ERROR_MS_MAX]);
        let error_ms = random.between(2000, error_ms_max).cast_signed();
        let sign = *random.pick(&[1, -1]);
        let clock_error_ms = match event {
            Event::ClockBack => error_ms,
            Event::ClockForward => -error_ms,
            Event::WrongClock => sign * error_ms,
            Event::ClockJump => sign * of_any_magnitude(random, 2000..=YEAR_MS).cast_signed(),
            _ => 0,
        };
        let skipped_ms = match event {
            Event::Night | Event::Sleep => of_any_magnitude(random, MINUTE_MS..=16 * HOUR_MS),
            Event::Hour => random.between(HOUR_MS / 2, 3 * HOUR_MS / 2),
            _ => 0,
        };

        let last = self
            .injected_faults
            .last()
            .map_or(0..0, |it| it.time_ms.clone());
        let follows_pause = self
            .injected_faults
            .last()
            .is_some_and(|it| it.event == Event::PausedMachine);
        let (begins_ms, lasts_ms) = match self.scenario {
            // The pause comes after all earlier faults, so that none of them restarts the peers
            // that can reveal it.
            _ if event == Event::PausedMachine => {
                let ends_ms = self.injected_faults.iter().map(|it| it.time_ms.end);
                (
                    ends_ms.max().unwrap_or(0) + 5000,
                    random.between(4000, 6000),
                )
            }
            _ if follows_pause => (last.end + 2000, random.between(50, 9000)),
            Scenario::Faults | Scenario::Clocks => (
                last.start + random.between(0, 6000),
                random.between(50, 9000),
            ),
            Scenario::Days | Scenario::Rollbacks => (
                last.end + random.between(500, 6000),
                random.between(50, 8000),
            ),
            // Both links have to fail, and to return.
            Scenario::Takeovers if event == Event::WrongMtu => (
                last.end + random.between(2000, 4000),
                random.between(7000, 20_000),
            ),
            Scenario::Takeovers => (
                last.end + random.between(2000, 4000),
                random.between(7000, 13_000),
            ),
        };
        InjectedFault {
            event,
            machines: if hits_all {
                0..self.nodes
            } else {
                machine..machine + 1
            },
            peer: (machine + 1 + random.below(self.nodes.max(2) - 1)) % self.nodes,
            clock_error_ms,
            skipped_ms,
            time_ms: begins_ms..begins_ms + lasts_ms,
        }
    }

    pub(crate) fn copies(&self) -> usize {
        // Only with a single copy does one layout change replace all replicas of a shard.
        let is_unreplicated =
            self.scenario == Scenario::Rollbacks && self.nodes == 2 && self.unlucky == 0;
        if is_unreplicated {
            1
        } else {
            self.nodes.min(3)
        }
    }

    /// Returns how far the clock of `machine` is ahead for the whole run, regardless of injected
    /// faults. The result is negative if the clock is behind.
    pub(crate) fn lasting_clock_error_ms(&self, machine: usize) -> i64 {
        match self.condition {
            Some(Condition::OneClockAhead) if machine == self.unlucky => HOUR_MS.cast_signed(),
            Some(Condition::OneClockBehind) if machine == self.unlucky => -HOUR_MS.cast_signed(),
            _ => 0,
        }
    }

    /// Whether nothing happens but graceful restarts, one after the other.
    pub(crate) fn only_restarts(&self) -> bool {
        let is_restart = |it: &InjectedFault| it.event == Event::Restart;
        self.scenario == Scenario::Days && self.injected_faults.iter().all(is_restart)
    }

    pub(crate) fn loses_data(&self) -> bool {
        self.injected_faults.iter().any(|it| it.event.loses_data())
    }

    pub(crate) fn damages_rows(&self) -> bool {
        self.injected_faults
            .iter()
            .any(|it| it.event == Event::UnreadableRows)
    }

    /// Whether a node may start on a copy of its folder that no peer can confirm.
    pub(crate) fn may_sign_out(&self) -> bool {
        let has = |event| self.injected_faults.iter().any(|it| it.event == event);
        has(Event::OlderDisk) || (has(Event::MovedFolder) && self.nodes == 1)
    }

    /// A clock that is going to be corrected is wrong from the start.
    pub(crate) fn first_clock_error_ms(&self, machine: usize) -> i64 {
        let corrects =
            |it: &&InjectedFault| it.event.corrects_clocks() && it.machines.contains(&machine);
        self.injected_faults
            .iter()
            .find(corrects)
            .map_or(0, |it| it.clock_error_ms)
    }

    /// By how much clocks that a majority need not outvote are wrong against each other, at any two
    /// times. Values may end so much too early.
    pub(crate) fn clock_spread_ms(&self) -> u64 {
        let counts = |it: &&InjectedFault| it.event != Event::ClockJump;
        let errors = || {
            self.injected_faults
                .iter()
                .filter(counts)
                .map(|it| it.clock_error_ms)
        };
        errors()
            .fold(0, i64::max)
            .abs_diff(errors().fold(0, i64::min))
    }

    pub(crate) fn pauses_a_machine(&self) -> bool {
        self.injected_faults
            .iter()
            .any(|it| it.event == Event::PausedMachine)
    }

    /// Whether no read may show an expired value. After a sleep, an even number of clocks is split
    /// until the gossip arrives.
    pub(crate) fn hides_on_time(&self) -> bool {
        let only_sleeps = self.scenario == Scenario::Days && self.clock_spread_ms() == 0;
        !self.upsets_clocks() || (only_sleeps && matches!(self.nodes, 1 | 3))
    }

    /// Whether a clock may be untrusted, so that expired values are deleted late.
    pub(crate) fn delays_deletions(&self) -> bool {
        self.stopped_before_ms.is_some() || self.upsets_clocks()
    }

    /// Whether a clock may be wrong, or seem so to a node.
    pub(crate) fn upsets_clocks(&self) -> bool {
        let upsets = |it: &InjectedFault| {
            it.clock_error_ms != 0
                || matches!(it.event, Event::Night | Event::Sleep | Event::PausedMachine)
        };
        self.injected_faults.iter().any(upsets) || self.lasting_clock_error_ms(self.unlucky) != 0
    }
}

fn some_of<T>(mut all: Vec<T>, count: usize, random: &mut Random) -> Vec<T> {
    while all.len() > count {
        all.remove(random.below(all.len()));
    }
    all
}
