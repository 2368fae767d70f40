//! All inputs of a run, and their text in `TROUPE_SIM_REPLAY`.

use crate::plan::{Event, Scenario, Workload};
use std::fmt::{self, Debug};

const USAGE: &str = "the options are:
  --seed NUMBER
  --scenario NAME     Faults (the default), Days, Takeovers, Clocks or Rollbacks
  --nodes NUMBER      1 to 5; by default the seed decides
  --only NAME,NAME    these events and no others
  --workload NAME     this kind of client and no other
  --faults NUMBER     how many faults are injected; fewer make a failing run shorter
  --limits NAME       tiny or usual; by default the seed decides
  --pace NAME         busy or usual; by default the seed decides
  --round-trip-us NUMBER, --flush-us NUMBER
                      in microseconds; by default the seed decides
  --shards all        background work also visits the empty shards, which is far slower
  --search NUMBER     tries so many seeds, and prints a line for each in place of the trace";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    pub(crate) scenario: Scenario,
    pub(crate) nodes: Option<usize>,
    pub(crate) only: Vec<Event>,
    pub(crate) workload: Option<Workload>,
    pub(crate) injected_faults: usize,
    pub(crate) has_tiny_limits: Option<bool>,
    pub(crate) is_busy: Option<bool>,
    pub(crate) round_trip_us: Option<u64>,
    pub(crate) flush_us: Option<u64>,
    pub(crate) maintains_all_shards: bool,
    pub(crate) search: Option<u64>,
}

impl Options {
    pub(crate) fn new(scenario: Scenario, seed: u64) -> Options {
        Options {
            seed,
            scenario,
            nodes: None,
            only: Vec::new(),
            workload: None,
            injected_faults: 10,
            has_tiny_limits: None,
            is_busy: None,
            round_trip_us: None,
            flush_us: None,
            maintains_all_shards: false,
            search: None,
        }
    }

    /// # Panics
    /// With the usage, if the text is wrong.
    pub(crate) fn parse(text: &str) -> Options {
        let mut options = Options::new(Scenario::Faults, 0);
        let events = Scenario::ALL.map(Scenario::events).concat();
        let mut words = text.split_whitespace();
        while let Some(option) = words.next() {
            let value = words.next().unwrap_or_default();
            match (option, value.parse::<u64>()) {
                ("--seed", Ok(seed)) => options.seed = seed,
                ("--nodes", Ok(nodes @ 1..=5)) => options.nodes = Some(nodes as usize),
                ("--faults", Ok(count)) => options.injected_faults = count as usize,
                ("--search", Ok(seeds)) => options.search = Some(seeds),
                ("--round-trip-us", Ok(time_us @ 4..)) => options.round_trip_us = Some(time_us),
                ("--flush-us", Ok(time_us)) => options.flush_us = Some(time_us),
                ("--scenario", _) => options.scenario = named(&Scenario::ALL, value),
                ("--workload", _) => options.workload = Some(named(&Workload::ALL, value)),
                ("--limits", _) if matches!(value, "tiny" | "usual") => {
                    options.has_tiny_limits = Some(value == "tiny");
                }
                ("--pace", _) if matches!(value, "busy" | "usual") => {
                    options.is_busy = Some(value == "busy");
                }
                ("--shards", _) if value == "all" => options.maintains_all_shards = true,
                ("--only", _) => options
                    .only
                    .extend(value.split(',').map(|it| named(&events, it))),
                _ => panic!("`{option} {value}` is not understood; {USAGE}"),
            }
        }
        options
    }

    /// The same with each of `count` seeds, from this one on.
    pub(crate) fn seeds(&self, count: u64) -> impl Iterator<Item = Options> {
        (0..count).map(|step| Options {
            seed: self.seed.wrapping_add(step),
            ..self.clone()
        })
    }
}

/// The options that replay this one run.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "--scenario {:?} --seed {} --faults {}",
            self.scenario, self.seed, self.injected_faults
        )?;
        if let Some(nodes) = self.nodes {
            write!(f, " --nodes {nodes}")?;
        }
        if let Some(workload) = self.workload {
            write!(f, " --workload {workload:?}")?;
        }
        if let Some(is_tiny) = self.has_tiny_limits {
            write!(f, " --limits {}", if is_tiny { "tiny" } else { "usual" })?;
        }
        if let Some(is_busy) = self.is_busy {
            write!(f, " --pace {}", if is_busy { "busy" } else { "usual" })?;
        }
        if let Some(time_us) = self.round_trip_us {
            write!(f, " --round-trip-us {time_us}")?;
        }
        if let Some(time_us) = self.flush_us {
            write!(f, " --flush-us {time_us}")?;
        }
        if self.maintains_all_shards {
            write!(f, " --shards all")?;
        }
        self.only
            .iter()
            .try_for_each(|event| write!(f, " --only {event:?}"))
    }
}

fn named<T: Copy + Debug>(all: &[T], name: &str) -> T {
    let found = all.iter().find(|it| format!("{it:?}") == name);
    *found.unwrap_or_else(|| panic!("`{name}` is not one of {all:?}"))
}

#[test]
fn the_printed_options_name_the_same_run() {
    let text = "--scenario Days --seed 7 --nodes 2 --only Night,Sleep --workload Jobs \
                --limits tiny --pace usual --round-trip-us 6000 --flush-us 0 --shards all";
    let options = Options::parse(text);
    assert_eq!(options.only, [Event::Night, Event::Sleep]);
    assert_eq!(Options::parse(&options.to_string()), options);
}
