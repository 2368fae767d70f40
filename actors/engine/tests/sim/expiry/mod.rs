//! Expiry under wrong clocks: one, three or five replicas of a partition, with the production shard
//! core, store, clock core and readers.
//!
//! The wall clocks of a minority jump and drift, or all of them jump ahead, or all start a month
//! behind, or a machine is suspended. Messages are late or lost, lanes refuse batches, and nodes
//! restart. The oracle knows the true time. This simulation has seeds of its own, so it changes no
//! run of the others.

mod clocks;
mod replica;
mod world;

use troupe_base::mutation::{Mutation, turn_on};
use troupe_test_kit::effort::tried;
use world::World;

const NEVER_EARLY: &str = "nothing unexpired is missing";
const NEVER_LATE: &str = "nothing expired is shown a second later";
const SUPERSEDED: &str = "a write supersedes what had expired when it arrived";
const COUNTED: &str = "the index counts exactly what has not expired";
const DELETED: &str = "every replica ends up deleting what has expired, and all become equal";

/// A promise, and how it was broken.
type Broken = (&'static str, String);

/// The number of seeds in a whole and in a short test run.
const SEEDS: [u64; 2] = [300, 3];

/// Each mutation, with the promise that it must break. A short test run tries the first two.
const MUTATIONS: [(Mutation, &str); 15] = [
    (Mutation::HiddenByOwnClock, NEVER_EARLY),
    (Mutation::DeletedByOwnClock, NEVER_EARLY),
    (Mutation::TtlFromOwnClock, NEVER_EARLY),
    (Mutation::ClockJumpTrusted, NEVER_EARLY),
    (Mutation::ClockTrustedAtStart, NEVER_EARLY),
    (Mutation::ClockJumpForgottenAtRestart, NEVER_EARLY),
    (Mutation::OldClockTrustedAtStart, NEVER_EARLY),
    (Mutation::SuspensionIgnored, NEVER_EARLY),
    (Mutation::ClockTransitIgnored, NEVER_EARLY),
    (Mutation::HiddenValueSuperseded, NEVER_EARLY),
    (Mutation::ExpiredSiblingKept, SUPERSEDED),
    (Mutation::LeaseOutlivesAJump, NEVER_LATE),
    (Mutation::ExpiredValueListed, NEVER_LATE),
    (Mutation::DueValuesCounted, COUNTED),
    (Mutation::ScheduleRowKept, COUNTED),
];

#[test]
fn values_expire_on_time_under_wrong_clocks() {
    for seed in 0..tried(SEEDS[0], SEEDS[1]) {
        assert_eq!(World::new(seed).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn every_mutation_of_expiry_is_caught() {
    for (mutation, promise) in MUTATIONS.into_iter().take(tried(MUTATIONS.len(), 2)) {
        turn_on(Some(mutation));
        let breaks = |seed: &u64| {
            World::new(*seed)
                .run()
                .is_err_and(|(broken, _)| broken == promise)
        };
        let seed = (0..SEEDS[0]).find(breaks);
        turn_on(None);
        println!("{mutation:?}: seed {seed:?}: {promise}");
        assert!(seed.is_some(), "{mutation:?} does not break: {promise}");
    }
}
