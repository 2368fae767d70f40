//! An exhaustive search over the interleavings for the next decree of the control plane: three
//! nodes vote, and operators propose changes at two of them.
//!
//! The acceptors and proposers are the production cores. A message may arrive at any time after it
//! was sent, any number of times, or never. A node that crashes keeps what its acceptor stored and
//! forgets what it proposed. A node whose disk is lost or rolled back also forgets its promises.
//! Storing and responding are one step: no other node can observe the state in between, and a crash
//! there is equivalent to a lost response.

mod cluster;

use crate::selected;
use cluster::{Bounds, Cluster, NODES, Step, tell};
use std::collections::{HashMap, VecDeque};
use troupe_control::decree::ProposerPhase;
use troupe_test_fakes::effort::tried;

fn beginning() -> Vec<Step> {
    Vec::new()
}

fn first_has_proposed() -> Vec<Step> {
    until(ProposerPhase::Proposed)
}

fn first_has_passed() -> Vec<Step> {
    until(ProposerPhase::Chosen)
}

/// The third node made a promise to a second proposer, and that answer is in flight. It then lost
/// its disk and recalled its state from the others. Finally it and the first node receive the first
/// proposal, and the second proposer's own acceptor receives its prepare message.
fn third_has_recalled() -> Vec<Step> {
    let mut way = until(ProposerPhase::Proposed);
    let mut cluster = Cluster::default();
    way.iter().for_each(|step| cluster.apply(*step));
    let mut go = |cluster: &mut Cluster, step| {
        cluster.apply(step);
        way.push(step);
    };
    // The last messages are the first proposer's and then the second proposer's, each to all three
    // nodes.
    let accepts = cluster.messages.len() - NODES;
    let prepares = cluster.messages.len();
    go(&mut cluster, Step::Apply { at: 1 });
    go(
        &mut cluster,
        Step::Arrive {
            message: prepares + 2,
        },
    );
    go(&mut cluster, Step::Lose { at: 2, state: 0 });
    for of in [0, 1, 0, 1] {
        go(&mut cluster, Step::Recall { at: 2, of });
    }
    for message in [accepts, accepts + 2, prepares + 1] {
        go(&mut cluster, Step::Arrive { message });
    }
    way
}

/// The first node proposes and exchanges messages with the second node until it reaches `stage`.
fn until(stage: ProposerPhase) -> Vec<Step> {
    let mut way = vec![Step::Apply { at: 0 }];
    let mut cluster = Cluster::default();
    cluster.apply(way[0]);
    let mut message = 0;
    while cluster.nodes[0]
        .it
        .proposer
        .as_ref()
        .is_some_and(|proposer| proposer.stage() != stage)
    {
        if cluster.messages[message].it.from != 2 && cluster.messages[message].it.to != 2 {
            way.push(Step::Arrive { message });
            cluster.apply(Step::Arrive { message });
        }
        message += 1;
    }
    way
}

struct SearchResult {
    states: usize,
    /// The number of states in which a decree was chosen.
    chosen: usize,
    /// The broken invariant, and a shortest path to it.
    broken: Option<String>,
}

/// Searches breadth first, so that every state is reached by a shortest path.
fn search(scenario: &Scenario) -> SearchResult {
    let way = (scenario.before)();
    let mut first = Cluster::default();
    way.iter().for_each(|step| first.apply(*step));
    let mut ways: HashMap<u64, Option<(u64, Step)>> = HashMap::from([(first.fingerprint(), None)]);
    let mut frontier = VecDeque::from([(first, scenario.bounds.steps)]);
    let mut chosen = 0;
    let mut broken = None;
    'search: while let Some((cluster, steps_left)) = frontier.pop_front() {
        let before = cluster.fingerprint();
        for step in cluster.possible_steps(scenario.bounds) {
            let mut next = cluster.clone();
            next.apply(step);
            let fingerprint = next.fingerprint();
            if ways.contains_key(&fingerprint) {
                continue;
            }
            ways.insert(fingerprint, Some((before, step)));
            chosen += usize::from(!next.chosen.is_empty());
            if let Err(what) = next.check() {
                broken = Some(format!(
                    "{what}:\n{}",
                    tell(&way, &way_to(&ways, fingerprint))
                ));
                break 'search;
            }
            if steps_left > 1 {
                frontier.push_back((next, steps_left - 1));
            }
        }
    }
    SearchResult {
        states: ways.len(),
        chosen,
        broken,
    }
}

fn way_to(ways: &HashMap<u64, Option<(u64, Step)>>, state: u64) -> Vec<Step> {
    let mut way = Vec::new();
    let mut state = state;
    while let Some(Some((before, step))) = ways.get(&state) {
        way.push(*step);
        state = *before;
    }
    way.reverse();
    way
}

/// The steps that a short test run leaves out. With one fewer, no decree is chosen.
const STEPS_LEFT_OUT: usize = 2;

/// The start and bounds of a search.
struct Scenario {
    name: &'static str,
    /// The steps before the search begins.
    before: fn() -> Vec<Step>,
    bounds: Bounds,
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "two operators at once",
        before: beginning,
        bounds: Bounds {
            applies: 2,
            crashes: 0,
            losses: 0,
            steps: 11,
        },
    },
    Scenario {
        name: "a second one, at either node, when the first has proposed",
        before: first_has_proposed,
        bounds: Bounds {
            applies: 2,
            crashes: 1,
            losses: 0,
            steps: 8,
        },
    },
    Scenario {
        name: "a second one, at either node, when the first has come through",
        before: first_has_passed,
        bounds: Bounds {
            applies: 2,
            crashes: 1,
            losses: 0,
            steps: 10,
        },
    },
    Scenario {
        name: "a second one, when the first has come through and any node may lose its disk",
        before: first_has_passed,
        bounds: Bounds {
            applies: 2,
            crashes: 0,
            losses: 1,
            steps: 10,
        },
    },
    Scenario {
        name: "two at once, when a node has lost its disk and a promise",
        before: third_has_recalled,
        bounds: Bounds {
            applies: 2,
            crashes: 0,
            losses: 1,
            steps: 11,
        },
    },
];

#[test]
fn no_interleaving_of_two_proposals_makes_two_decrees() {
    for scenario in selected(SCENARIOS, |scenario| scenario.name)
        .iter()
        .filter(|scenario| tried(true, scenario.bounds.losses == 0))
    {
        let steps = scenario.bounds.steps - tried(0, STEPS_LEFT_OUT);
        let scenario = &Scenario {
            bounds: Bounds {
                steps,
                ..scenario.bounds
            },
            ..*scenario
        };
        let found = search(scenario);
        println!(
            "{}: {} states, a decree was chosen in {}",
            scenario.name, found.states, found.chosen
        );
        assert!(
            found.broken.is_none(),
            "{}: {}",
            scenario.name,
            found.broken.unwrap_or_default()
        );
        assert!(
            found.chosen > 0,
            "{}: nothing was ever chosen",
            scenario.name
        );
    }
}
