//! The simulator: one to five real engines on one thread, each with its own runtime, clocks and
//! disk, and linked by the production transport. `actors/engine/tests/simulator/README.md` explains it.
//!
//! ```text
//! options ─▶ plan ─▶ world ─ turns, faults ─▶ machine ─▶ node ─▶ clients ─▶ oracles
//!                                                └─ disk   └─ network
//! ```

mod clients;
mod damage;
mod disk;
mod durable;
mod history;
mod limits;
mod machine;
mod network;
mod node;
mod operator;
mod options;
mod oracle;
mod plan;
mod replica;
mod rest;
mod restarts;
mod run;
mod sample;
mod speeds;
mod takeover;
mod trace;
mod turnover;
mod world;

use options::Options;
use plan::{Plan, Scenario};
use run::{Promise, Run};
use std::rc::Rc;
use std::time::Duration;
use troupe_base::clock::{monotonic_now, wall_now};
use troupe_test_fakes::effort::tried;
use troupe_test_fakes::random::Random;
use world::World;

struct RunResult {
    broken: Option<(Promise, String)>,
    trace: Vec<String>,
    simulated_ms: u64,
}

/// Runs on a thread of its own, so that no thread-local state carries over.
fn simulate(options: &Options, is_printed: bool) -> RunResult {
    let play = || {
        trace::begin(is_printed);
        let mut random = Random::new(options.seed);
        let run = Rc::new(Run::new(Plan::draw(options, &mut random), random));
        run.note(format_args!("{:?}", run.plan));

        let mut world = World::new(&run);
        if options.scenario == Scenario::Rollbacks {
            history::play(&mut world, Rc::clone(&run), options.injected_faults);
        } else {
            world.play();
        }
        RunResult {
            broken: run.broken.get().cloned(),
            trace: trace::end(),
            simulated_ms: world.simulated_us / 1000,
        }
    };
    let result = std::thread::scope(|scope| scope.spawn(play).join());
    result.unwrap_or_else(|_| panic!("the run panicked: {}", replay_command(options)))
}

fn replay_command(options: &Options) -> String {
    format!(
        "TROUPE_SIM_REPLAY='{options}' cargo test --workspace --test simulator replay -- --nocapture"
    )
}

fn assert_holds(options: &Options) -> RunResult {
    let result = simulate(options, false);
    let last_lines = result.trace[result.trace.len().saturating_sub(40)..].join("\n");
    assert!(
        result.broken.is_none(),
        "{last_lines}\n{}",
        replay_command(options)
    );
    result
}

fn assert_all_hold(options: &str) {
    let options = Options::parse(options);
    for options in options.seeds(options.search.unwrap_or(1)) {
        assert_holds(&options);
    }
}

/// Runs what `TROUPE_SIM_REPLAY` names, or else a short sample.
#[test]
fn replay() {
    let sample = "--nodes 1 --faults 2 --only TornWrite".to_owned();
    let options = Options::parse(&std::env::var("TROUPE_SIM_REPLAY").unwrap_or(sample));
    let mut failures = 0;
    for options in options.seeds(options.search.unwrap_or(1)) {
        let RunResult {
            broken,
            simulated_ms,
            ..
        } = simulate(&options, options.search.is_none());
        println!(
            "{options}: {} s simulated, broken: {broken:?}",
            simulated_ms / 1000
        );
        failures += usize::from(broken.is_some());
    }
    assert_eq!(failures, 0, "runs have broken a promise");
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_seed_gives_the_same_trace_of_real_nodes() {
    for scenario in Scenario::ALL {
        let options = Options {
            nodes: Some(3),
            injected_faults: 4,
            ..Options::new(scenario, 0)
        };
        let [first, second] = [(); 2].map(|()| simulate(&options, false).trace);
        for (one, other) in first.iter().zip(&second) {
            assert_eq!(one, other, "{options}");
        }
        assert_eq!(first.len(), second.len(), "{options}");
    }
}

#[test]
fn real_nodes_keep_their_invariants_under_faults() {
    assert_all_hold(tried(
        "--search 24",
        "--nodes 3 --faults 3 --pace usual --seed 1",
    ));
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn real_nodes_refill_and_move_all_their_shards() {
    assert_all_hold(
        "--shards all --nodes 4 --faults 3 --limits usual --only LayoutChange,LostDisk",
    );
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn real_nodes_keep_their_invariants_with_all_their_shards() {
    for scenario in ["Faults", "Days", "Rollbacks"] {
        assert_all_hold(&format!(
            "--shards all --nodes 3 --faults 4 --limits usual --scenario {scenario}"
        ));
    }
}

#[test]
fn a_day_that_loses_nothing_costs_nothing() {
    assert_all_hold(tried(
        "--scenario Days --search 12",
        "--scenario Days --nodes 1 --faults 5 --pace usual",
    ));
}

/// Regression: a sole replica found nobody to hand its proposal over to after the shard had gained
/// replicas, and competed with the new leader until the request timed out.
#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_leader_hands_its_proposal_over_to_a_new_replica() {
    assert_all_hold("--scenario Days --seed 15100093 --flush-us 91000");
}

#[test]
fn real_nodes_take_over_quickly_after_each_fault() {
    assert_all_hold(tried(
        "--scenario Takeovers --search 10",
        "--scenario Takeovers --faults 1",
    ));
}

#[test]
fn values_expire_on_time_under_wrong_clocks() {
    assert_all_hold(tried(
        "--scenario Clocks --search 8",
        "--scenario Clocks --nodes 3 --faults 2",
    ));
}

#[test]
fn subscribers_are_told_of_each_rollback_and_of_nothing_else() {
    assert_all_hold(tried(
        "--scenario Rollbacks --search 24",
        "--scenario Rollbacks --nodes 3 --faults 6 --seed 3",
    ));
}

/// Begins at `TROUPE_TEST_SEED`, and goes on for `TROUPE_SIM_SECONDS`.
#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn random_seeds_of_real_nodes() {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect("a number"));
    let mut seed = number("TROUPE_TEST_SEED").unwrap_or(wall_now().0);
    let end = monotonic_now() + Duration::from_secs(number("TROUPE_SIM_SECONDS").unwrap_or(30));
    println!("the first seed is {seed}");

    let mut simulated_ms = 0;
    while monotonic_now() < end {
        for scenario in Scenario::ALL {
            simulated_ms += assert_holds(&Options::new(scenario, seed)).simulated_ms;
        }
        seed = seed.wrapping_add(1);
    }
    println!("{} minutes simulated", simulated_ms / 60_000);
}
