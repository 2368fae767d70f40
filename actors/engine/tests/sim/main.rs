//! The simulator: the cores of a cluster of one or more nodes, under a seeded scheduler with
//! virtual time. Disks lose writes, roll back and vanish, and an oracle checks every answer that a
//! client receives. `docs/design/simulator.md` describes it.
//!
//! The same seed gives the same run, to the last message. A failure prints its seed and the command
//! that replays it (`replay.rs`).
//!
//! `TROUPE_SIM_SECONDS` is the time budget for fresh seeds. A short test run tries a sample of the
//! fixed seeds and mutations: see `tests/support/kit/effort.rs`.

mod bank;
mod cluster;
mod coverage;
mod deleted_runs;
mod disk;
mod expiry;
mod follower;
mod invariants;
mod keyspace;
mod ledger;
mod limits;
mod local_shards;
mod mailbox;
mod minimise;
mod mutations;
mod oracle;
mod replay;
mod scheduler;
mod shape;
mod simulation;
mod standing;
mod token;
mod trace;

use coverage::Coverage;
use minimise::minimise;
use mutations::{
    OF_A_CLUSTER, OF_A_NODE, OF_CONDITIONAL_WRITES, QUICK_IN_A_CLUSTER,
    QUICK_IN_CONDITIONAL_WRITES, RARE_IN_A_CLUSTER, SLOW_IN_A_CLUSTER, SLOW_IN_A_NODE,
    SLOW_IN_CONDITIONAL_WRITES, shape_of_rare,
};
use shape::Shape;
use simulation::{CLUSTER, CONDITIONAL, NODE, Outcome, Simulation};
use standing::StandingCondition;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use troupe_base::clock::{monotonic_now, wall_now};
use troupe_base::mutation::Mutation;
use troupe_test_kit::disk::{fuse, journal, space, tree};
use troupe_test_kit::effort::tried;
use troupe_test_kit::random;

/// The number of fixed seeds in a whole and in a short test run. A run of a cluster takes longer
/// than a run of one node.
const FIXED_SEEDS: [u64; 2] = [1_000, 4];
const FIXED_SEEDS_OF_A_CLUSTER: [u64; 2] = [200, 1];
const FIXED_SEEDS_OF_CONDITIONAL_WRITES: [u64; 2] = [100, 1];

/// A whole series goes on to this multiple of its length, until it has reached every situation.
const SERIES_EXTENSION_MAX: u64 = 10;

/// A restore brought back an older write. The oracle expected a poll to return it before the next
/// write was acknowledged.
const KEPT_SEED_OF_A_NODE: u64 = 16_457_560_910_562_178_303;

/// The last checks took a minute of the nodes' uptime without their ticks, so a node seemed cut
/// off.
const KEPT_SEED_OF_CONDITIONAL_WRITES: u64 = 11_277_094_614_852_617_925;

/// Seeds of clusters that found a bug.
const KEPT_SEEDS_OF_A_CLUSTER: [u64; 16] = [
    // A writer id was closed while another replica was about to store a value of it, which a reader
    // then saw vanish.
    13_139_743_546_631_617_986,
    // The oracle collected a tombstone a second time when its shard was notified of the commit
    // late, and a newer tombstone with it.
    504_095_576_791_078_190,
    // A group too large for the journal held a shard's row twice. The next start treated the shard
    // as damaged.
    21,
    // A node with an empty disk and no layout yet considered itself the sole replica of every
    // shard, and voted.
    4_347_204_961_648_739_119,
    // Peers were notified of a commit whose sync had failed. The next start treated that commit as
    // lost. Another node had really lost data, and the two waited for each other.
    17_096_709_399_566_266_024,
    // A disk was restored to an identical state, and its node waited for its peers. The simulator
    // did not count that as a loss and let another node lose rows, so the two waited for each
    // other.
    13_075_280_183_051_942_410,
    // A node gained a shard in a new layout version. A replica that had not received that version
    // closed the node's writer id, and treated its next value as overwritten.
    3_520_361_673_507_915_953,
    // A node acked a newer layout version while a write planned by the older one was queued at a
    // busy shard.
    5_519_270_683_101_161_867,
    // Two nodes started while a third was cut off from them. It marked them as down, and no node
    // announced itself again.
    8_659_975_250_410_216_959,
    // A node that had hung for minutes treated old queued messages as current, and accepted a key
    // that had been deleted.
    17_162_022_443_974_364_126,
    // A full disk refused a shard's clock, and the process died. The oracle still counted what that
    // clock covered as known.
    8_826_645_530_566_763_432,
    // A node minted dots under the writer id that had received the shard. A replica without the new
    // layout version had already closed that writer id.
    183_043_483_158_420_556,
    // Rows that had lost their clock compared equal to those of a replica that knew what they had
    // overwritten. A third replica then brought an older value back.
    15_886_443_211_655_745_827,
    4_688_170_708_676_009_220,
    796_341_721_974_463_569,
    // A replica collected a tombstone during the last comparison, and the oracle expected all
    // replicas to be equal.
    18_425_312_626_010_115_313,
];

/// The same for clusters with any replication factor.
const KEPT_SEEDS_OF_ANY_FACTOR: [u64; 2] = [
    // A recovering replica chose the same peers again and again, and never had its round with the
    // last one.
    36,
    // With two replicas, a poll was subscribed at one and read from the other.
    6_846_187_685_030_100_854,
];

/// For this many fixed seeds the second run also records its trace as text, which must not change
/// the run.
const RECORDED_SEEDS: [u64; 2] = [20, 3];

/// Seeds within which each mutation must be caught.
const MUTATION_SEEDS_MAX: u64 = 100_000;

/// A search that takes more seeds than this prints a hint to record its seed in `mutations.rs`.
const SEARCH_SEEDS: u64 = 200;

/// The default time budget for further seeds.
const FRESH_SECONDS_DEFAULT: u64 = 2;

/// The number of trace lines that a failure prints.
const LINES_SHOWN: usize = 80;

/// Runs one seed, and panics with the end of its trace if it breaks an invariant.
fn check(simulation: Simulation, seed: u64, shape: &Shape) -> Outcome {
    let outcome = simulation.run(seed, None, shape, false);
    if let Some(violation) = &outcome.violation {
        let text = simulation.run(seed, None, shape, true).trace.into_text();
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n");
        panic!(
            "{tail}\n\nseed {seed} broke an invariant: {}\n{}\n\nreplay the whole run:\n{}",
            violation.invariant,
            violation.what,
            replay::command(simulation, seed, None, shape)
        );
    }
    outcome
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is not a number: {text}")),
    )
}

#[test]
fn the_fixed_seeds_keep_every_promise() {
    check_fixed_seeds(NODE, FIXED_SEEDS);
}

#[test]
fn the_fixed_seeds_keep_every_promise_of_a_cluster() {
    check_fixed_seeds(CLUSTER, FIXED_SEEDS_OF_A_CLUSTER);
}

#[test]
fn the_fixed_seeds_keep_every_promise_of_conditional_writes() {
    check_fixed_seeds(CONDITIONAL, FIXED_SEEDS_OF_CONDITIONAL_WRITES);
}

/// Checks three things on the same runs: every invariant holds, a second run of each seed has the
/// same trace, and the whole series reaches every rare situation.
fn check_fixed_seeds(simulation: Simulation, [whole, part]: [u64; 2]) {
    let seeds = tried(whole, part);
    let shape = Shape::whole();
    let mut coverage = Coverage::new(simulation);
    let mut hashes = BTreeSet::new();
    for seed in 0..seeds {
        let outcome = check(simulation, seed, &shape);
        let again = simulation.run(
            seed,
            None,
            &shape,
            seed < tried(RECORDED_SEEDS[0], RECORDED_SEEDS[1]),
        );
        assert_eq!(
            outcome.trace.hash(),
            again.trace.hash(),
            "seed {seed} gave two different runs"
        );
        assert!(
            hashes.insert(outcome.trace.hash()),
            "seed {seed} gave the same run as an earlier seed"
        );
        coverage.add(seed, &outcome.reached);
    }
    // Any change of the cores moves the seeds, and the rarest situations then lie beyond the
    // series.
    for seed in whole..whole * SERIES_EXTENSION_MAX {
        if seeds < whole || coverage.check().is_ok() {
            break;
        }
        coverage.add(seed, &check(simulation, seed, &shape).reached);
    }
    println!("{coverage}");
    if seeds == whole {
        assert_eq!(
            coverage.check(),
            Ok(()),
            "no fixed seed reaches these situations"
        );
    }
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn the_fixed_seeds_take_the_shortcuts_of_polls_and_comparisons() {
    let mut missing = vec![
        "signals prove a change",
        "reported hashes stand for a read",
        "one hash shows equal shards",
    ];
    for seed in 0..FIXED_SEEDS_OF_A_CLUSTER[0] {
        let text = CLUSTER
            .run(seed, None, &Shape::whole(), true)
            .trace
            .into_text();
        missing.retain(|note| !text.contains(note));
        if missing.is_empty() {
            return println!("all are taken by seed {seed}");
        }
    }
    panic!("no fixed seed has these notes: {missing:?}");
}

#[test]
fn the_seeds_that_found_a_bug_keep_every_promise() {
    check(NODE, KEPT_SEED_OF_A_NODE, &Shape::whole());
    let seeds = tried(&KEPT_SEEDS_OF_A_CLUSTER[..], &[]);
    seeds
        .iter()
        .for_each(|seed| _ = check(CLUSTER, *seed, &Shape::of_kept_runs()));
    let seeds = tried(
        &KEPT_SEEDS_OF_ANY_FACTOR[..],
        &KEPT_SEEDS_OF_ANY_FACTOR[..1],
    );
    seeds
        .iter()
        .for_each(|seed| _ = check(CLUSTER, *seed, &Shape::whole()));
    if tried(true, false) {
        check(
            CONDITIONAL,
            KEPT_SEED_OF_CONDITIONAL_WRITES,
            &Shape::whole(),
        );
    }
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn fresh_seeds_keep_every_promise_of_one_node() {
    try_fresh_seeds(NODE);
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn fresh_seeds_keep_every_promise_of_a_cluster() {
    try_fresh_seeds(CLUSTER);
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn fresh_seeds_keep_every_promise_of_conditional_writes() {
    try_fresh_seeds(CONDITIONAL);
}

/// Starts no run after the time budget is spent. The first seed is printed first, in case a run
/// hangs. It is new each time only if `TROUPE_SIM_SECONDS` is set, so that a run without it
/// repeats.
fn try_fresh_seeds(simulation: Simulation) {
    let seconds = setting("TROUPE_SIM_SECONDS");
    let time = Duration::from_secs(seconds.unwrap_or(FRESH_SECONDS_DEFAULT));
    let first = seconds
        .map_or(1, |_| wall_now().0)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15);
    println!(
        "fresh seeds from {}--seed {first}, for {time:?}",
        simulation.option
    );
    let start = monotonic_now();
    let mut tried = 0;
    while start.elapsed() < time {
        let seed = first.wrapping_add(tried);
        let is_cluster = simulation.nodes[0] > 1;
        let standing = if is_cluster {
            StandingCondition::of_seed(seed)
        } else {
            StandingCondition::None
        };
        check(
            simulation,
            seed,
            &Shape {
                standing,
                ..Shape::whole()
            },
        );
        tried += 1;
    }
    println!("{tried} fresh seeds from {first} in {time:?}");
}

#[test]
fn every_mutation_is_caught() {
    check_all_caught(NODE, OF_A_NODE, &[], SLOW_IN_A_NODE);
}

#[test]
fn every_mutation_of_replicas_is_caught() {
    check_all_caught(
        CLUSTER,
        &sample(OF_A_CLUSTER, QUICK_IN_A_CLUSTER),
        RARE_IN_A_CLUSTER,
        SLOW_IN_A_CLUSTER,
    );
}

#[test]
fn every_mutation_of_conditional_writes_is_caught() {
    let mutations = sample(OF_CONDITIONAL_WRITES, QUICK_IN_CONDITIONAL_WRITES);
    check_all_caught(CONDITIONAL, &mutations, &[], SLOW_IN_CONDITIONAL_WRITES);
}

/// A mutation, and the invariants of which it must break one.
pub(crate) type Caught = (Mutation, &'static [&'static str]);

/// All of `mutations` in a whole test run, and only the `quick` ones in a short one.
fn sample(mutations: &[Caught], quick: &[Mutation]) -> Vec<Caught> {
    mutations
        .iter()
        .filter(|(mutation, _)| tried(true, quick.contains(mutation)))
        .copied()
        .collect()
}

/// `rare` and `slow` hold the first seed to try for some mutations.
fn check_all_caught(
    simulation: Simulation,
    mutations: &[Caught],
    rare: &[(Mutation, u64)],
    slow: &[(Mutation, u64)],
) {
    let is_rare = |(mutation, _): &Caught| rare.iter().any(|(rare, _)| rare == mutation);
    let seeds_max = setting("TROUPE_SIM_MUTATION_SEEDS").unwrap_or(MUTATION_SEEDS_MAX);
    // A mutation is switched on per thread.
    let missed: Vec<String> = std::thread::scope(|scope| {
        let search = |caught: Caught| {
            let first = rare
                .iter()
                .chain(slow)
                .find(|(mutation, _)| *mutation == caught.0)
                .map(|(_, seed)| *seed);
            let shape = if is_rare(&caught) {
                shape_of_rare(caught.0)
            } else {
                Shape::whole()
            };
            scope.spawn(move || catch(simulation, caught, first.unwrap_or(0), seeds_max, &shape))
        };
        let searches: Vec<_> = mutations.iter().map(|mutation| search(*mutation)).collect();
        searches
            .into_iter()
            .filter_map(|search| search.join().expect("a search does not panic"))
            .collect()
    });
    assert!(
        missed.is_empty(),
        "not caught within {seeds_max} seeds: {missed:#?}"
    );
}

/// Searches for a seed that catches the mutation. If there is none, returns the invariants that
/// broke instead.
fn catch(
    simulation: Simulation,
    (mutation, broken): Caught,
    first: u64,
    seeds_max: u64,
    shape: &Shape,
) -> Option<String> {
    // The mutation may also break invariants other than the expected ones.
    let mut others = BTreeMap::new();
    for seed in first..first + seeds_max {
        let Some(violation) = simulation.run(seed, Some(mutation), shape, false).violation else {
            continue;
        };
        // A core's own assertion finds the bug before the oracle can.
        if broken.contains(&violation.invariant) || violation.invariant == invariants::rest::SOUND {
            println!("{mutation:?}: seed {seed}: {}", violation.invariant);
            if seed - first > SEARCH_SEEDS {
                println!(
                    "{mutation:?}: a long search: name the seed in `mutations.rs`, among the rare ones"
                );
            }
            return None;
        }
        *others.entry(violation.invariant).or_insert(0) += 1;
    }
    Some(format!("{mutation:?}: {others:?}"))
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn a_run_that_breaks_an_invariant_is_shrunk_to_a_short_one() {
    let mutation = Some(Mutation::PageCursorOffByOne);
    let found = minimise(NODE, 0, mutation, Shape::whole()).expect("the seed breaks an invariant");
    assert!(
        found.shape.requests_max <= 20 && found.shape.without.len() >= 5,
        "{found:?}"
    );
    let violation = NODE
        .run(found.seed, mutation, &found.shape, false)
        .violation;
    assert_eq!(
        violation.map(|violation| violation.invariant),
        Some(found.invariant)
    );
}
