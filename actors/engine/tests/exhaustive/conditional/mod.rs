//! An exhaustive search over the interleavings of a few clients that race to create one item, or
//! retry one request, through competing leaders.
//!
//! The leaders and the shards are the production cores. A request may arrive at any time after it
//! was sent, also after its leader has given up on it or has crashed. Committing and responding are
//! one step, because no other node can observe the state in between.

mod cluster;

use crate::selected;
use cluster::{Bounds, Cluster, Racer, Step, Wish};
use std::collections::HashSet;
use troupe_shard::Condition;
use troupe_test_fakes::effort::tried;

/// The start and bounds of a search.
struct Scenario {
    name: &'static str,
    /// The replicas in each live layout version. The first one is read.
    versions: &'static [&'static [usize]],
    /// The requests, which begin in this order.
    racers: &'static [Racer],
    bounds: Bounds,
}

/// A racer whose leader knows every version, and asks these peers first.
const fn at(node: usize, peers: &'static [usize]) -> Racer {
    Racer {
        node,
        versions: usize::MAX,
        peers,
        wish: Wish::Create,
        waits: false,
        offers: false,
        runs_alone: false,
    }
}

/// A racer whose leader, node 0, makes an offer if it can.
const fn offer(peers: &'static [usize]) -> Racer {
    Racer {
        offers: true,
        ..at(0, peers)
    }
}

/// A racer that sets the scene.
const fn alone(wish: Wish, node: usize, peers: &'static [usize]) -> Racer {
    Racer {
        wish,
        runs_alone: true,
        ..at(node, peers)
    }
}

/// Leaves node 0 with a ballot that it may keep.
const RESOLVE: Racer = alone(Wish::Read, 0, &[1, 2]);

/// A copy of the one request that has an id.
const fn copy_at(node: usize, peers: &'static [usize]) -> Racer {
    Racer {
        wish: Wish::Count {
            condition: None,
            copies: 1,
        },
        ..at(node, peers)
    }
}

/// The same request, if it is refused until the item exists.
const COUNT_IF_CREATED: Wish = Wish::Count {
    condition: Some(Condition::Exists),
    copies: 1,
};

const THREE: &[&[usize]] = &[&[0, 1, 2]];
const NONE: Bounds = Bounds {
    timeouts: 0,
    crashes: 0,
    wipes: 0,
    stalls: 0,
    hedges: 0,
    purges: 0,
    repairs: 0,
    steps: 40,
};

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "two leaders",
        versions: THREE,
        racers: &[at(0, &[2, 1]), at(1, &[2, 0])],
        bounds: Bounds { steps: 24, ..NONE },
    },
    Scenario {
        name: "two leaders, and a group without writes that finishes an idle proposal",
        versions: THREE,
        racers: &[
            at(0, &[2, 1]),
            at(2, &[1, 0]),
            Racer {
                wish: Wish::Nothing,
                ..at(0, &[2, 1])
            },
        ],
        bounds: Bounds { steps: 17, ..NONE },
    },
    Scenario {
        name: "another replica finishes the proposal of a leader that is still at work",
        versions: THREE,
        racers: &[
            at(0, &[2, 1]),
            Racer {
                wish: Wish::Nothing,
                ..at(2, &[0])
            },
        ],
        bounds: Bounds { steps: 26, ..NONE },
    },
    Scenario {
        name: "a leader whose disk stalls hands its proposal over, beside another leader",
        versions: THREE,
        racers: &[at(0, &[2, 1]), at(1, &[2, 0])],
        bounds: Bounds {
            stalls: 1,
            steps: 16,
            ..NONE
        },
    },
    Scenario {
        name: "a leader whose disk stalls, and a request after that",
        versions: THREE,
        racers: &[at(0, &[2, 1]), at(0, &[2, 1])],
        bounds: Bounds {
            stalls: 1,
            steps: 18,
            ..NONE
        },
    },
    Scenario {
        name: "a leader that is outbid at its own replica",
        versions: THREE,
        racers: &[at(0, &[2, 1]), at(1, &[0, 2])],
        bounds: Bounds { steps: 24, ..NONE },
    },
    Scenario {
        name: "two leaders, a lost reply and a crash",
        versions: THREE,
        racers: &[at(0, &[2, 1]), at(1, &[2, 0])],
        bounds: Bounds {
            timeouts: 1,
            crashes: 1,
            steps: 18,
            ..NONE
        },
    },
    Scenario {
        name: "a plain write beside a conditional one",
        versions: THREE,
        racers: &[
            Racer {
                wish: Wish::Plain,
                ..at(1, &[])
            },
            at(0, &[1, 2]),
        ],
        bounds: Bounds {
            timeouts: 1,
            ..NONE
        },
    },
    Scenario {
        name: "a leader whose own replica is late, and its successor",
        versions: THREE,
        racers: &[at(0, &[1]), at(0, &[1]), at(2, &[0])],
        bounds: Bounds {
            timeouts: 1,
            steps: 22,
            ..NONE
        },
    },
    Scenario {
        name: "two leaders, and the replica between them loses its disk",
        versions: THREE,
        racers: &[at(0, &[2]), at(1, &[2])],
        bounds: Bounds {
            wipes: 1,
            steps: 16,
            ..NONE
        },
    },
    Scenario {
        name: "a replica without the rows learns of the finish, and another one loses its disk",
        versions: THREE,
        racers: &[
            at(0, &[2]),
            Racer {
                wish: Wish::Nothing,
                waits: true,
                ..at(0, &[1])
            },
        ],
        bounds: Bounds {
            wipes: 1,
            steps: 15,
            ..NONE
        },
    },
    Scenario {
        name: "one leader knows a newer layout version than the other",
        versions: &[&[0, 1, 2], &[0, 3, 4]],
        racers: &[
            at(0, &[3, 2]),
            Racer {
                versions: 1,
                ..at(1, &[2])
            },
        ],
        bounds: Bounds { steps: 20, ..NONE },
    },
    Scenario {
        name: "a sole replica gains a second one",
        versions: &[&[0], &[0, 1]],
        racers: &[
            at(0, &[1]),
            Racer {
                versions: 1,
                ..at(0, &[])
            },
        ],
        bounds: Bounds {
            timeouts: 1,
            ..NONE
        },
    },
    Scenario {
        name: "copies of a request at two leaders",
        versions: THREE,
        racers: &[copy_at(0, &[2, 1]), copy_at(1, &[0, 2])],
        bounds: Bounds { steps: 20, ..NONE },
    },
    Scenario {
        name: "two copies in one group",
        versions: THREE,
        racers: &[Racer {
            wish: Wish::Count {
                condition: None,
                copies: 2,
            },
            ..at(0, &[2, 1])
        }],
        bounds: Bounds {
            timeouts: 1,
            steps: 14,
            ..NONE
        },
    },
    Scenario {
        name: "copies at two leaders, a lost reply and a crash",
        versions: THREE,
        racers: &[copy_at(0, &[2, 1]), copy_at(1, &[2, 0])],
        bounds: Bounds {
            timeouts: 1,
            crashes: 1,
            steps: 16,
            ..NONE
        },
    },
    Scenario {
        name: "copies at two leaders, and purges",
        versions: THREE,
        racers: &[copy_at(0, &[2, 1]), copy_at(1, &[2, 0])],
        bounds: Bounds {
            purges: 2,
            steps: 20,
            ..NONE
        },
    },
    Scenario {
        name: "a late copy at the replica that lacks the outcome, and purges",
        versions: THREE,
        racers: &[
            copy_at(0, &[2]),
            Racer {
                wish: Wish::Nothing,
                waits: true,
                ..at(0, &[2])
            },
            Racer {
                waits: true,
                ..copy_at(1, &[2])
            },
        ],
        bounds: Bounds { purges: 2, ..NONE },
    },
    Scenario {
        name: "a plain write fulfils the condition between two copies",
        versions: THREE,
        racers: &[
            Racer {
                wish: COUNT_IF_CREATED,
                ..at(0, &[2])
            },
            Racer {
                wish: Wish::Plain,
                ..at(2, &[])
            },
            Racer {
                wish: COUNT_IF_CREATED,
                waits: true,
                ..at(1, &[2])
            },
        ],
        bounds: Bounds { steps: 24, ..NONE },
    },
    Scenario {
        name: "two copies, and the replica between their leaders loses its disk",
        versions: THREE,
        racers: &[
            copy_at(0, &[2]),
            Racer {
                wish: Wish::Nothing,
                waits: true,
                ..at(0, &[2])
            },
            Racer {
                waits: true,
                ..copy_at(1, &[2])
            },
        ],
        bounds: Bounds {
            wipes: 1,
            purges: 1,
            steps: 22,
            ..NONE
        },
    },
    Scenario {
        name: "a sole replica gains a second one between two copies",
        versions: &[&[0], &[0, 1]],
        racers: &[
            Racer {
                versions: 1,
                ..copy_at(0, &[])
            },
            copy_at(0, &[1]),
        ],
        bounds: Bounds {
            timeouts: 1,
            crashes: 1,
            purges: 1,
            ..NONE
        },
    },
    Scenario {
        name: "a read of two items while another leader writes them, and repair moves one",
        versions: THREE,
        // The first read gives its leader a finished proposal, so that the second needs none.
        racers: &[
            Racer {
                wish: Wish::Read,
                ..at(0, &[2])
            },
            Racer {
                wish: Wish::Read,
                ..at(0, &[2])
            },
            copy_at(1, &[0]),
        ],
        bounds: Bounds {
            repairs: 1,
            steps: 27,
            ..NONE
        },
    },
    Scenario {
        name: "a read without the replica of a leader that has crashed, and that leader's return",
        versions: THREE,
        racers: &[
            copy_at(0, &[2]),
            Racer {
                wish: Wish::Read,
                waits: true,
                ..at(1, &[2])
            },
            Racer {
                wish: Wish::Nothing,
                waits: true,
                ..at(0, &[2])
            },
        ],
        bounds: Bounds {
            crashes: 1,
            steps: 20,
            ..NONE
        },
    },
    Scenario {
        name: "a read of two items after their leader may have crashed",
        versions: THREE,
        racers: &[
            copy_at(0, &[2]),
            Racer {
                wish: Wish::Read,
                ..at(1, &[2])
            },
        ],
        bounds: Bounds {
            crashes: 1,
            repairs: 1,
            steps: 18,
            ..NONE
        },
    },
    Scenario {
        name: "an offer of a leader that lacks an acknowledged write, and whatever it leaves open",
        versions: THREE,
        racers: &[
            RESOLVE,
            alone(Wish::Plain, 1, &[2]),
            offer(&[1, 2]),
            Racer {
                wish: Wish::Nothing,
                waits: true,
                ..at(0, &[2])
            },
        ],
        bounds: Bounds {
            timeouts: 1,
            steps: 18,
            ..NONE
        },
    },
    Scenario {
        name: "an offer that one replica accepts and the other one declines",
        versions: THREE,
        racers: &[
            RESOLVE,
            alone(Wish::Plain, 2, &[]),
            offer(&[1, 2]),
            Racer {
                wish: Wish::Nothing,
                waits: true,
                ..at(1, &[2])
            },
        ],
        bounds: Bounds {
            hedges: 1,
            steps: 18,
            ..NONE
        },
    },
    Scenario {
        name: "an offer beside another leader",
        versions: THREE,
        racers: &[RESOLVE, offer(&[1]), at(2, &[0])],
        bounds: Bounds { steps: 22, ..NONE },
    },
    Scenario {
        name: "an offer of a copy whose refusal the leader has missed, and purges",
        versions: THREE,
        racers: &[
            alone(COUNT_IF_CREATED, 1, &[2]),
            alone(Wish::Nothing, 1, &[2]),
            RESOLVE,
            alone(Wish::Plain, 0, &[1, 2]),
            Racer {
                wish: COUNT_IF_CREATED,
                ..offer(&[2, 1])
            },
        ],
        bounds: Bounds {
            purges: 1,
            timeouts: 1,
            steps: 16,
            ..NONE
        },
    },
    Scenario {
        name: "a leader of five replicas that lacks an acknowledged write",
        versions: &[&[0, 1, 2, 3, 4]],
        racers: &[RESOLVE, alone(Wish::Plain, 4, &[2, 3]), offer(&[1, 2, 3])],
        bounds: Bounds {
            hedges: 1,
            steps: 12,
            ..NONE
        },
    },
    Scenario {
        name: "a take beside a plain write",
        versions: THREE,
        racers: &[
            RESOLVE,
            Racer {
                wish: Wish::Plain,
                ..at(1, &[])
            },
            Racer {
                wish: Wish::Take,
                ..offer(&[2, 1])
            },
        ],
        bounds: Bounds {
            timeouts: 1,
            steps: 14,
            ..NONE
        },
    },
    Scenario {
        name: "an offer beside a plain write and another leader, a lost reply and a crash",
        versions: THREE,
        racers: &[
            RESOLVE,
            Racer {
                wish: Wish::Plain,
                ..at(1, &[])
            },
            offer(&[1, 2]),
            at(2, &[1, 0]),
        ],
        bounds: Bounds {
            timeouts: 1,
            crashes: 1,
            steps: 15,
            ..NONE
        },
    },
    Scenario {
        name: "an offer of a leader whose disk stalls, with a value at one replica",
        versions: THREE,
        racers: &[
            RESOLVE,
            alone(Wish::Plain, 2, &[]),
            offer(&[1, 2]),
            offer(&[2, 1]),
        ],
        bounds: Bounds {
            stalls: 1,
            hedges: 1,
            steps: 18,
            ..NONE
        },
    },
    Scenario {
        name: "an offer beside another leader, and the replica between them loses its disk",
        versions: THREE,
        racers: &[RESOLVE, offer(&[2]), at(1, &[2])],
        bounds: Bounds {
            wipes: 1,
            steps: 18,
            ..NONE
        },
    },
    Scenario {
        name: "an offer beside a leader that knows a newer layout version",
        versions: &[&[0, 1, 2], &[0, 3, 4]],
        racers: &[
            Racer {
                versions: 1,
                ..RESOLVE
            },
            Racer {
                versions: 1,
                ..offer(&[1])
            },
            at(2, &[0, 3, 4]),
        ],
        bounds: Bounds { steps: 18, ..NONE },
    },
    Scenario {
        name: "an offer and its copy at another leader, with a lost reply",
        versions: THREE,
        racers: &[
            RESOLVE,
            Racer {
                offers: true,
                ..copy_at(0, &[1, 2])
            },
            copy_at(2, &[1, 0]),
        ],
        bounds: Bounds {
            timeouts: 1,
            steps: 18,
            ..NONE
        },
    },
];

struct SearchResult {
    states: usize,
    /// The number of states in which a racer has won.
    won: usize,
    /// The broken promise, and a shortest path to it.
    broken: Option<String>,
}

/// Searches breadth first, so that every state is reached by a shortest path.
fn search(scenario: &Scenario) -> SearchResult {
    let first = Cluster::new(scenario.versions, scenario.racers);
    let mut seen = HashSet::from([first.fingerprint()]);
    let mut frontier = vec![(first, Vec::<Step>::new())];
    let mut won = 0;
    let mut broken = None;
    'search: for _ in 0..scenario.bounds.steps {
        for (cluster, way) in std::mem::take(&mut frontier) {
            for step in cluster.possible_steps(scenario.bounds) {
                let mut next = cluster.clone();
                next.apply(step);
                if !seen.insert(next.fingerprint()) {
                    continue;
                }
                let way = [&way[..], &[step]].concat();
                won += usize::from(next.has_winner());
                if let Err(promise) = next.check() {
                    broken = Some(format!("{promise}, after {way:?}"));
                    break 'search;
                }
                frontier.push((next, way));
            }
        }
    }
    SearchResult {
        states: seen.len(),
        won,
        broken,
    }
}

/// All scenarios in a whole test run, and only those with a name in `sample` in a short one.
fn scenarios(sample: &[&str]) -> Vec<&'static Scenario> {
    let named = |name: &&str| {
        SCENARIOS
            .iter()
            .find(|scenario| scenario.name == *name)
            .expect("a scenario")
    };
    tried(
        selected(SCENARIOS, |scenario| scenario.name)
            .iter()
            .collect(),
        sample.iter().map(named).collect(),
    )
}

#[test]
fn no_interleaving_of_racers_makes_two_winners() {
    for scenario in scenarios(&[
        "a sole replica gains a second one",
        "two copies in one group",
    ]) {
        let found = search(scenario);
        println!(
            "{}: {} states, a racer has won in {}",
            scenario.name, found.states, found.won
        );
        assert!(
            found.broken.is_none(),
            "{}: {}",
            scenario.name,
            found.broken.unwrap_or_default()
        );
        assert!(found.won > 0, "{}: no racer ever won", scenario.name);
    }
}
