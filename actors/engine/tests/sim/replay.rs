//! Replays one run and prints its trace. The environment variable `TROUPE_SIM_REPLAY` holds the
//! options:
//!
//! ```text
//! TROUPE_SIM_REPLAY='--cluster --seed 42' cargo test --workspace --test sim replay_one_run -- --nocapture
//! ```
//!
//! * `--seed N` selects the run, and `--cluster` simulates a cluster instead of one node.
//! * `--deleted-runs` makes listings skip and omit tombstones.
//! * `--conditional` simulates a cluster with conditional writes and transactions.
//! * `--under CONDITION` adds a standing condition (`standing.rs`).
//! * `--mutation NAME` switches on a mutation (`actors/base/mutation.rs`).
//! * `--search SEEDS` tries that many seeds from `N` on, and replays the first that breaks an
//!   invariant.
//! * `--minimise` shrinks a run that breaks an invariant, and replays the smallest run found.
//! * `--requests N` and `--without PART` shrink a run by hand.
//!
//! The test fails if the run breaks an invariant.

use crate::minimise::{Failing, minimise};
use crate::shape::{Part, Shape};
use crate::simulation::{self, Simulation};
use crate::standing::StandingCondition;
use troupe_base::mutation::Mutation;

/// The variable with the options. If it is not set, seed 0 runs and its trace is not printed.
const OPTIONS: &str = "TROUPE_SIM_REPLAY";

struct Options {
    simulation: Simulation,
    seed: u64,
    mutation: Option<Mutation>,
    shape: Shape,
    /// How many seeds to try until one breaks an invariant.
    seeds_max: Option<u64>,
    wants_minimal: bool,
}

#[test]
fn replay_one_run() {
    let given = std::env::var(OPTIONS).ok();
    let options = match parse(given.as_deref().unwrap_or("--seed 0").split_whitespace()) {
        Ok(options) => options,
        Err(problem) => panic!("{problem}\n{}", usage()),
    };
    let simulation = options.simulation;
    let mut seed = options.seed;
    let mut shape = options.shape;
    if let Some(seeds_max) = options.seeds_max {
        let breaks_one = |seed: &u64| {
            simulation
                .run(*seed, options.mutation, &shape, false)
                .violation
                .is_some()
        };
        match (seed..seed.saturating_add(seeds_max)).find(breaks_one) {
            Some(found) => seed = found,
            None => return println!("none of {seeds_max} seeds from {seed} breaks an invariant"),
        }
    }
    if options.wants_minimal {
        match minimise(simulation, seed, options.mutation, shape.clone()) {
            Some(Failing {
                seed: found,
                shape: smaller,
                ..
            }) => {
                seed = found;
                shape = smaller;
            }
            None => println!("seed {seed} breaks no invariant: there is nothing to shrink"),
        }
    }
    let outcome = simulation.run(seed, options.mutation, &shape, true);
    let hash = outcome.trace.hash();
    if given.is_some() {
        println!("{}\n", outcome.trace.into_text());
    }
    println!(
        "{}   # trace {hash:016x}",
        command(simulation, seed, options.mutation, &shape)
    );
    if let Some(violation) = outcome.violation {
        panic!("broken: {}\n{}", violation.invariant, violation.what);
    }
    println!("every invariant held");
}

/// The shell command that replays a run.
pub(crate) fn command(
    simulation: Simulation,
    seed: u64,
    mutation: Option<Mutation>,
    shape: &Shape,
) -> String {
    let mut command = format!("{OPTIONS}='{}--seed {seed}", simulation.option);
    if let Some(mutation) = mutation {
        command.push_str(&format!(" --mutation {mutation:?}"));
    }
    if shape.requests_max != u32::MAX {
        command.push_str(&format!(" --requests {}", shape.requests_max));
    }
    if shape.has_deleted_runs {
        command.push_str(" --deleted-runs");
    }
    if shape.standing != StandingCondition::None {
        command.push_str(&format!(" --under {:?}", shape.standing));
    }
    for part in &shape.without {
        command.push_str(&format!(" --without {part:?}"));
    }
    command + "' cargo test --workspace --test sim replay_one_run -- --nocapture"
}

fn usage() -> String {
    let names = |parts: &[Part]| {
        parts
            .iter()
            .map(|part| format!("{part:?}"))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let mutations: Vec<String> = Mutation::ALL
        .iter()
        .map(|mutation| format!("{mutation:?}"))
        .collect();
    format!(
        "usage: {OPTIONS}='[--cluster | --conditional] [--deleted-runs] [--under CONDITION] --seed N [--search SEEDS] [--mutation NAME] [--requests N] [--without PART]… [--minimise]'\n\
         conditions: {:?}\nparts: {}\nparts of a cluster: {}\nmutations: {}",
        StandingCondition::ALL,
        names(Part::OF_A_NODE),
        names(Part::OF_A_CLUSTER),
        mutations.join(", ")
    )
}

fn parse<'t>(mut arguments: impl Iterator<Item = &'t str>) -> Result<Options, String> {
    let mut simulation = simulation::NODE;
    let mut seed = None;
    let mut mutation = None;
    let mut shape = Shape::whole();
    let mut seeds_max = None;
    let mut wants_minimal = false;
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{argument} needs a value"));
        match argument {
            "--conditional" => simulation = simulation::CONDITIONAL,
            "--cluster" => simulation = simulation::CLUSTER,
            "--seed" => seed = Some(number(value()?)?),
            "--search" => seeds_max = Some(number(value()?)?),
            "--mutation" => {
                let name = value()?;
                let known = Mutation::ALL
                    .iter()
                    .find(|mutation| format!("{mutation:?}") == name);
                mutation = Some(*known.ok_or(format!("there is no mutation {name}"))?);
            }
            "--requests" => {
                shape.requests_max = u32::try_from(number(value()?)?).unwrap_or(u32::MAX);
            }
            "--without" => {
                let name = value()?;
                let mut parts = Part::OF_A_NODE.iter().chain(Part::OF_A_CLUSTER).copied();
                let part = parts.find(|part| format!("{part:?}") == name);
                shape
                    .without
                    .push(part.ok_or(format!("there is no part {name}"))?);
            }
            "--under" => {
                let name = value()?;
                let known = StandingCondition::ALL
                    .into_iter()
                    .find(|known| format!("{known:?}") == name);
                shape.standing = known.ok_or(format!("there is no standing condition {name}"))?;
            }
            "--deleted-runs" => shape.has_deleted_runs = true,
            "--minimise" => wants_minimal = true,
            other => return Err(format!("{other} is not an option")),
        }
    }
    Ok(Options {
        simulation,
        seed: seed.ok_or("--seed is missing")?,
        mutation,
        shape,
        seeds_max,
        wants_minimal,
    })
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text} is not a number"))
}

#[test]
fn the_printed_replay_command_parses() {
    let shape = Shape {
        requests_max: 7,
        without: vec![Part::Crashes, Part::Cuts],
        has_deleted_runs: true,
        standing: StandingCondition::Triangle,
    };
    let printed = command(
        simulation::CLUSTER,
        5,
        Some(Mutation::MergeReplaces),
        &shape,
    );
    let arguments = printed.split('\'').nth(1).expect("the options are quoted");
    let options = parse(arguments.split_whitespace()).expect("its own command");
    assert_eq!(
        (options.seed, options.mutation, options.shape),
        (5, Some(Mutation::MergeReplaces), shape)
    );
    assert_eq!(options.simulation.option, simulation::CLUSTER.option);
}
