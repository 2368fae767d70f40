use super::world::World;
use troupe_base::mutation::{Mutation, turn_on};
use troupe_test_kit::effort::tried;

const EVENTS: usize = 1500;
const MUTATION_SEEDS_MAX: u64 = 20_000;

/// The number of seeds in a whole and in a short test run.
const SEEDS: [u64; 2] = [2_000, 40];

/// Mutations that take more than 50 seeds to catch. A short test run leaves them out.
const RARE: [Mutation; 2] = [
    Mutation::AskingSinceTheLastStart,
    Mutation::NewIncarnationNotAnnounced,
];

/// Runs a cluster. Returns the number of lost disks, or the broken promise.
fn run(seed: u64) -> Result<usize, (String, Vec<String>)> {
    let mut world = World::new(seed);
    let outcome = (0..EVENTS)
        .try_for_each(|_| world.random_step())
        .and_then(|()| world.settle());
    outcome
        .map_err(|broken| (broken, world.history))
        .map(|()| world.disks_lost)
}

#[test]
fn a_node_that_lost_data_never_votes_and_every_node_recovers() {
    let mut disks_lost = 0;
    for seed in 0..tried(SEEDS[0], SEEDS[1]) {
        match run(seed) {
            Ok(lost) => disks_lost += lost,
            Err((broken, history)) => panic!("seed {seed}: {broken}\n{}", history.join("\n")),
        }
    }
    assert!(
        disks_lost > tried(500, 5),
        "the runs lose disks: {disks_lost}"
    );
}

#[test]
fn every_mutation_of_data_loss_detection_is_caught() {
    let missed = std::thread::scope(|scope| {
        let search = |mutation: Mutation| {
            scope.spawn(move || {
                turn_on(Some(mutation));
                let found = (0..MUTATION_SEEDS_MAX).find(|seed| run(*seed).is_err());
                println!("{mutation:?}: {found:?}");
                found.is_none().then_some(mutation)
            })
        };
        let mutations = Mutation::OF_INCARNATIONS
            .iter()
            .filter(|mutation| tried(true, !RARE.contains(mutation)));
        let searches: Vec<_> = mutations.map(|mutation| search(*mutation)).collect();
        searches
            .into_iter()
            .filter_map(|search| search.join().unwrap())
            .collect::<Vec<_>>()
    });
    assert!(
        missed.is_empty(),
        "not found within {MUTATION_SEEDS_MAX} seeds: {missed:?}"
    );
}
