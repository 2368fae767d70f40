//! The steps that are possible in a state.

use crate::cluster::Cluster;
use troupe_test_fakes::effort::tried;

/// The depth of a short test run. Each step makes a search about three times as long.
const STEPS_OF_A_SHORT_RUN: usize = 5;

/// One step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// A client writes at a node, with the token of a read of these replicas or without one.
    Write {
        at: usize,
        read_at: Option<(usize, usize)>,
        deletes: bool,
    },
    /// A node commits its oldest batch.
    Commit { at: usize },
    /// A message arrives. It may arrive again.
    Arrive { message: usize },
    /// A round of anti-entropy begins. Each side reads what the other has committed.
    RepairBegins { a: usize, b: usize },
    /// One side of a round receives the other side's state.
    RepairArrives { half: usize },
    /// A read begins at one replica. It is completed at a second replica in every later state.
    ReadBegins { at: usize },
    /// A node loses what it has not committed, and starts again.
    Crash { at: usize },
    /// A node loses its disk, and starts again.
    Wipe { at: usize },
    /// A node keeps a copy of its disk.
    Image { at: usize },
    /// The copy is restored, and the node restarts.
    Restore { at: usize },
}

/// The most steps of each kind on one path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Bounds {
    pub(crate) writes: usize,
    /// How many of the writes may be deletions.
    pub(crate) deletions: usize,
    pub(crate) repairs: usize,
    pub(crate) crashes: usize,
    pub(crate) wipes: usize,
    pub(crate) images: usize,
    pub(crate) reads: usize,
    /// Whether every write comes with a token: then writes follow each other.
    pub(crate) is_ordered: bool,
    /// Steps in all.
    pub(crate) steps: usize,
}

impl Bounds {
    /// Adjusts the depth: `EXHAUSTIVE_STEPS=n` adds n steps, and a short test run has fewer.
    pub(crate) fn scaled(self) -> Bounds {
        let more: Option<usize> = std::env::var("EXHAUSTIVE_STEPS")
            .ok()
            .and_then(|steps| steps.parse().ok());
        Bounds {
            steps: tried(self.steps, STEPS_OF_A_SHORT_RUN) + more.unwrap_or(0),
            ..self
        }
    }
}

/// Everything that can happen in this state.
pub(crate) fn possible_steps(cluster: &Cluster, bounds: Bounds) -> Vec<Step> {
    let spent = cluster.spent();
    let mut next = Vec::new();
    let nodes = || 0..cluster.copies();
    for at in nodes().filter(|at| cluster.has_pending(*at)) {
        next.push(Step::Commit { at });
    }
    for message in cluster.messages_that_may_arrive() {
        next.push(Step::Arrive { message });
    }
    for half in 0..cluster.half_count() {
        next.push(Step::RepairArrives { half });
    }
    if spent.writes < bounds.writes {
        // The nodes are symmetric, so the first write is at node 0.
        let at_most = if spent.writes == 0 {
            1
        } else {
            cluster.copies()
        };
        for at in 0..at_most {
            let quorums = cluster.read_quorums().into_iter();
            let tokens = quorums
                .filter(|pair| cluster.returns_something(*pair))
                .map(Some);
            let needs_token = bounds.is_ordered && spent.writes > 0;
            for read_at in tokens.chain((!needs_token).then_some(None)) {
                next.push(Step::Write {
                    at,
                    read_at,
                    deletes: false,
                });
                if spent.deletions < bounds.deletions && read_at.is_some() {
                    next.push(Step::Write {
                        at,
                        read_at,
                        deletes: true,
                    });
                }
            }
        }
    }
    // Nothing interesting happens to replicas that never saw a write.
    if spent.writes == 0 {
        return next;
    }
    if spent.repairs < bounds.repairs {
        next.extend(
            cluster
                .pairs()
                .into_iter()
                .map(|(a, b)| Step::RepairBegins { a, b }),
        );
    }
    if spent.reads < bounds.reads {
        next.extend(
            nodes()
                .filter(|at| cluster.votes(*at))
                .map(|at| Step::ReadBegins { at }),
        );
    }
    if spent.crashes < bounds.crashes {
        next.extend(nodes().map(|at| Step::Crash { at }));
    }
    let all_vote = nodes().all(|at| cluster.votes(at));
    if spent.wipes < bounds.wipes && all_vote {
        // While only node 0 has written, the other nodes are symmetric.
        let at_most = if bounds.writes == 1 {
            2
        } else {
            cluster.copies()
        };
        next.extend((0..at_most).map(|at| Step::Wipe { at }));
    }
    for at in nodes() {
        if spent.images < bounds.images {
            next.push(Step::Image { at });
        }
        if cluster.has_image(at) && all_vote {
            next.push(Step::Restore { at });
        }
    }
    next
}
