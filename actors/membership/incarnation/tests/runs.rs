use super::world::World;
use troupe_test_fakes::effort::tried;

const EVENTS: usize = 1500;

/// The number of seeds in a whole and in a short test run.
const SEEDS: [u64; 2] = [2_000, 40];

/// Runs a cluster. Returns the number of lost disks, or the broken promise.
fn run(seed: u64) -> Result<usize, (String, Vec<String>)> {
    let mut world = World::new(seed);
    let result = (0..EVENTS)
        .try_for_each(|_| world.random_step())
        .and_then(|()| world.settle());
    result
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
