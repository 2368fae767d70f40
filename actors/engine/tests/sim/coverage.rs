//! Adds up the rare situations (`actors/base/coverage.rs`) that a series of runs reached.

use crate::shape::{Part, Shape};
use crate::simulation::{CLUSTER, Simulation};
use std::collections::BTreeMap;
use std::fmt;
use troupe_base::coverage::Situation;

/// How often a series of runs reached each situation that it must reach. It is displayed as a
/// table.
pub(crate) struct Coverage {
    runs: u64,
    rows: BTreeMap<Situation, Row>,
}

#[derive(Default)]
struct Row {
    runs: u64,
    times: u64,
    first_seed: Option<u64>,
}

impl Coverage {
    pub(crate) fn new(simulation: Simulation) -> Coverage {
        let rows = simulation
            .situations
            .iter()
            .map(|situation| (*situation, Row::default()));
        Coverage {
            runs: 0,
            rows: rows.collect(),
        }
    }

    /// Adds the counts of one run.
    pub(crate) fn add(&mut self, seed: u64, reached: &BTreeMap<Situation, u64>) {
        self.runs += 1;
        for (situation, times) in reached {
            if let Some(row) = self.rows.get_mut(situation) {
                row.runs += 1;
                row.times += times;
                row.first_seed.get_or_insert(seed);
            }
        }
    }

    /// Fails with the situations that no run reached.
    pub(crate) fn check(&self) -> Result<(), Vec<Situation>> {
        let missed = self
            .rows
            .iter()
            .filter(|(_, row)| row.runs == 0)
            .map(|(situation, _)| *situation);
        let missed: Vec<Situation> = missed.collect();
        if missed.is_empty() {
            Ok(())
        } else {
            Err(missed)
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let title = format!("situation, in {} runs", self.runs);
        writeln!(
            f,
            "{title:<40}{:>8}{:>10}{:>12}",
            "runs", "times", "first seed"
        )?;
        for (
            situation,
            Row {
                runs,
                times,
                first_seed,
            },
        ) in &self.rows
        {
            let first_seed = first_seed.map_or_else(|| "never".to_owned(), |seed| seed.to_string());
            writeln!(
                f,
                "{:<40}{runs:>8}{times:>10}{first_seed:>12}",
                format!("{situation:?}")
            )?;
        }
        Ok(())
    }
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_simulator_that_loses_a_fault_fails_the_coverage_check() {
    let situation = Situation::CrashDuringHandOver;
    let reaches = |seed, shape: &Shape| {
        let mut coverage = Coverage::new(CLUSTER);
        coverage.add(seed, &CLUSTER.run(seed, None, shape, false).reached);
        !coverage
            .check()
            .is_err_and(|missed| missed.contains(&situation))
    };
    let seed = (0..100)
        .find(|seed| reaches(*seed, &Shape::whole()))
        .expect("some seed reaches it");
    let without_hand_overs = Shape {
        without: vec![Part::Layouts, Part::Withdrawals],
        ..Shape::whole()
    };
    assert!(!reaches(seed, &without_hand_overs), "seed {seed}");
}
