//! What a seed makes of a run before it begins: the cluster, and what happens to it when.

use crate::options::Options;
use std::ops::Range;
use std::time::Duration;
use troupe_base::limits::TOMBSTONE_DELAY_MS_DEFAULT;
use troupe_test_kit::random::Random;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scenario {
    /// Faults that overlap. Clients may be refused, but never misled.
    Faults,
    /// Ordinary days, one event after the other. What loses nothing costs nothing.
    Days,
    /// One fault after the other, while clients send only transactions, and may not wait long.
    /// The layout makes the first machine their leader.
    Takeovers,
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
    Hang,
    /// A wall clock is wrong by minutes for a while.
    WrongClock,
    OneWayCut,
    Congestion,
    /// All links of a node lose large packets.
    WrongMtu,
    /// Other nodes are to store the shards.
    LayoutChange,
    Restart,
    /// All nodes are stopped, and switched off for eight hours.
    Night,
    /// One machine is suspended for a while, or all are for eight hours.
    Sleep,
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

/// The ordinary days that break their promise. A run has them only if `--only` names them.
pub(crate) const COSTLY_DAYS: &[Event] = &[Event::MovedFolder];

impl Scenario {
    pub(crate) const ALL: [Scenario; 3] = [Scenario::Faults, Scenario::Days, Scenario::Takeovers];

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
                ClockForward,
                ClockBack,
                MovedFolder,
                LinkDropout,
                NodeDropout,
            ],
            Scenario::Takeovers => &[Crash, StalledDisk, WrongMtu, LinkDropout, NodeDropout],
        }
    }
}

impl Event {
    fn loses_data(self) -> bool {
        matches!(self, Event::LostDisk | Event::OlderDisk)
    }

    fn corrects_clocks(self) -> bool {
        matches!(self, Event::ClockForward | Event::ClockBack)
    }

    fn nodes_min(self) -> usize {
        use Event::*;
        match self {
            LayoutChange => 4,
            LostDisk | OlderDisk => 3,
            OneWayCut | Congestion | WrongMtu | LinkDropout | NodeDropout => 2,
            _ => 1,
        }
    }
}

/// One occurrence of an event.
#[derive(Clone, Debug)]
pub(crate) struct Episode {
    pub(crate) event: Event,
    /// One machine, or all.
    pub(crate) machines: Range<usize>,
    /// The other end, if it happens to a link.
    pub(crate) peer: usize,
    /// How far the wall clock is ahead, if it happens to one.
    pub(crate) clock_error_ms: i64,
    /// Counted without nights, and without the time that nodes take to stop.
    pub(crate) time_ms: Range<u64>,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: usize,
    /// The first so many nodes begin with a capacity, and the others as gateways.
    pub(crate) storage_nodes: usize,
    pub(crate) latency_ms: u64,
    pub(crate) flush: Duration,
    pub(crate) tombstone_delay_ms: u64,
    pub(crate) episodes: Vec<Episode>,
}

impl Plan {
    pub(crate) fn draw(options: &Options, random: &mut Random) -> Plan {
        let sizes: &[usize] = match options.scenario {
            Scenario::Faults => &[1, 2, 3, 3, 3, 4, 4, 5],
            Scenario::Days => &[1, 1, 2, 3, 3, 3, 4, 5],
            Scenario::Takeovers => &[3],
        };
        let nodes = options.nodes.unwrap_or(*random.pick(sizes));
        let mut plan = Plan {
            scenario: options.scenario,
            nodes,
            storage_nodes: nodes.min(3 + random.below(3)),
            latency_ms: *random.pick(&[2, 5, 15]),
            flush: Duration::from_millis(*random.pick(&[0, 3, 15])),
            tombstone_delay_ms: *random.pick(&[10_000, TOMBSTONE_DELAY_MS_DEFAULT]),
            episodes: Vec::new(),
        };

        let mut events = options.only.clone();
        if events.is_empty() {
            events.extend(
                plan.scenario
                    .events()
                    .iter()
                    .filter(|it| !COSTLY_DAYS.contains(it)),
            );
        }
        events.retain(|event| event.nodes_min() <= nodes);
        if events.is_empty() {
            return plan;
        }

        // A few kinds that recur meet in more orders than all kinds once.
        let events = [(); 5].map(|()| *random.pick(&events));
        let unlucky = random.below(plan.copies());
        let mut random = Random::new(random.next());
        for _ in 0..options.episodes {
            let episode = plan.next_episode(*random.pick(&events), unlucky, &mut random);
            plan.episodes.push(episode);
        }
        plan
    }

    /// Only the `unlucky` machine loses data, because nothing is promised after two have.
    fn next_episode(&self, event: Event, unlucky: usize, random: &mut Random) -> Episode {
        let machine = match event {
            _ if event.loses_data() => unlucky,
            // Peers remember a node that drops out again and again.
            Event::NodeDropout | Event::LinkDropout if random.percent(75) => unlucky,
            _ if self.scenario == Scenario::Takeovers && random.percent(60) => 0,
            _ => random.below(self.nodes),
        };
        let hits_all = match event {
            Event::Night => true,
            Event::Sleep | Event::ClockForward | Event::ClockBack => random.percent(50),
            Event::PowerCut | Event::Restart | Event::Congestion => random.percent(25),
            _ => false,
        };

        let minutes_ms = random.between(70_000, 240_000).cast_signed();
        let clock_error_ms = match event {
            Event::ClockBack => minutes_ms,
            Event::ClockForward => -minutes_ms,
            Event::WrongClock => *random.pick(&[minutes_ms, -minutes_ms]),
            _ => 0,
        };

        let last = self.episodes.last().map_or(0..0, |it| it.time_ms.clone());
        let (begins_ms, lasts_ms) = match self.scenario {
            Scenario::Faults => (
                last.start + random.between(0, 8000),
                random.between(50, 9000),
            ),
            Scenario::Days => (
                last.end + random.between(500, 6000),
                random.between(50, 8000),
            ),
            Scenario::Takeovers => (
                last.end + random.between(6000, 10_000),
                random.between(7000, 12_000),
            ),
        };
        Episode {
            event,
            machines: if hits_all {
                0..self.nodes
            } else {
                machine..machine + 1
            },
            peer: (machine + 1 + random.below(self.nodes.max(2) - 1)) % self.nodes,
            clock_error_ms,
            time_ms: begins_ms..begins_ms + lasts_ms,
        }
    }

    pub(crate) fn copies(&self) -> usize {
        self.nodes.min(3)
    }

    pub(crate) fn loses_data(&self) -> bool {
        self.episodes.iter().any(|it| it.event.loses_data())
    }

    /// A clock that is going to be corrected is wrong from the start.
    pub(crate) fn first_clock_error_ms(&self, machine: usize) -> i64 {
        let corrects = |it: &&Episode| it.event.corrects_clocks() && it.machines.contains(&machine);
        self.episodes
            .iter()
            .find(corrects)
            .map_or(0, |it| it.clock_error_ms)
    }

    /// The most by which any two clocks are wrong against each other, at any two times.
    pub(crate) fn clock_spread_ms(&self) -> u64 {
        let errors = || self.episodes.iter().map(|it| it.clock_error_ms);
        errors()
            .fold(0, i64::max)
            .abs_diff(errors().fold(0, i64::min))
    }

    /// Whether a node may doubt its clock, and so let values expire late.
    pub(crate) fn upsets_clocks(&self) -> bool {
        let upsets = |it: &Episode| {
            it.clock_error_ms != 0 || matches!(it.event, Event::Night | Event::Sleep)
        };
        self.episodes.iter().any(upsets)
    }
}
