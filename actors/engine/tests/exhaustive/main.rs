//! An exhaustive search over two to four replicas of one item, which tries every interleaving of
//! their steps within some bounds.
//!
//! The search visits all states that the production cores can reach: every order of commits,
//! deliveries and repairs, with messages that are lost, late or duplicated, and with replicas that
//! crash, lose their disk or restore an older image. In each state it reads from every read quorum
//! of voting replicas: any two of three or four replicas, or either of two. The simulator covers
//! what lies beyond the bounds.

mod cluster;
mod conditional;
mod decree;
mod promises;
mod search;
mod step;

use search::search;
use step::{Bounds, Step};

/// The start and bounds of a search.
struct Scenario {
    name: &'static str,
    copies: usize,
    /// The steps before the search begins.
    before: &'static [Step],
    bounds: Bounds,
}

const NONE: Bounds = Bounds {
    writes: 0,
    deletions: 0,
    repairs: 0,
    crashes: 0,
    wipes: 0,
    images: 0,
    reads: 0,
    is_ordered: false,
    steps: 0,
};

/// The first node has written. The second node has stored the write and finished a round with the
/// first, so its stored clock covers the write. The third node has received nothing.
const COMPARED: &[Step] = &[
    Step::Write {
        at: 0,
        read_at: None,
        deletes: false,
    },
    Step::Commit { at: 0 },
    Step::Arrive { message: 0 },
    Step::Commit { at: 1 },
    Step::RepairBegins { a: 0, b: 1 },
    Step::RepairArrives { half: 1 },
];

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "two writes, one of them perhaps a deletion, and late messages",
        copies: 3,
        before: &[],
        bounds: Bounds {
            writes: 2,
            deletions: 1,
            steps: 30,
            ..NONE
        },
    },
    Scenario {
        name: "a write, a round, and a read that spans both",
        copies: 3,
        before: &[],
        bounds: Bounds {
            writes: 1,
            repairs: 1,
            reads: 1,
            steps: 12,
            ..NONE
        },
    },
    Scenario {
        name: "a write and a disk that is lost",
        copies: 3,
        before: &[],
        bounds: Bounds {
            writes: 1,
            repairs: 2,
            wipes: 1,
            steps: 9,
            ..NONE
        },
    },
    Scenario {
        name: "two writes and an older image",
        copies: 3,
        before: &[],
        bounds: Bounds {
            writes: 2,
            images: 1,
            steps: 9,
            ..NONE
        },
    },
    Scenario {
        name: "a second write after a round, and a crash",
        copies: 3,
        before: COMPARED,
        bounds: Bounds {
            writes: 2,
            crashes: 1,
            repairs: 1,
            is_ordered: true,
            steps: 8,
            ..NONE
        },
    },
    Scenario {
        name: "two replicas, of which each is read alone: two writes, a round, and a disk that is lost",
        copies: 2,
        before: &[],
        bounds: Bounds {
            writes: 2,
            deletions: 1,
            repairs: 2,
            wipes: 1,
            steps: 11,
            ..NONE
        },
    },
    Scenario {
        name: "two replicas, two writes and an older image",
        copies: 2,
        before: &[],
        bounds: Bounds {
            writes: 2,
            repairs: 1,
            images: 1,
            steps: 11,
            ..NONE
        },
    },
    Scenario {
        name: "four replicas, of which any two are read: a write and a disk that is lost",
        copies: 4,
        before: &[],
        bounds: Bounds {
            writes: 1,
            repairs: 2,
            wipes: 1,
            steps: 9,
            ..NONE
        },
    },
];

/// The scenario that `EXHAUSTIVE_SCENARIO` names, or else all.
fn selected<S>(scenarios: &[S], name_of: fn(&S) -> &str) -> &[S] {
    let Ok(name) = std::env::var("EXHAUSTIVE_SCENARIO") else {
        return scenarios;
    };
    let named = scenarios.iter().find(|scenario| name_of(scenario) == name);
    std::slice::from_ref(named.expect("this search has a scenario of that name"))
}

#[test]
fn every_interleaving_keeps_every_invariant() {
    for scenario in selected(SCENARIOS, |scenario| scenario.name) {
        let found = search(scenario.copies, scenario.before, scenario.bounds.scaled());
        println!("{}: {} states", scenario.name, found.states);
        assert!(
            found.broken.is_none(),
            "{}: {}",
            scenario.name,
            found.broken.unwrap_or_default()
        );
    }
}
