//! The kinds of runs: a cluster of one node, a cluster of several, and one with conditional writes.

use crate::cluster;
use crate::invariants::Violation;
use crate::shape::{Part, Shape};
use crate::trace::Trace;
use std::collections::BTreeMap;
use troupe_base::coverage::{self, Situation};
use troupe_base::mutation::{Mutation, turn_on};

/// One kind of run.
#[derive(Clone, Copy)]
pub(crate) struct Simulation {
    /// The option that selects it for a replay.
    pub(crate) option: &'static str,
    /// The smallest and the largest number of nodes.
    pub(crate) nodes: [u64; 2],
    pub(crate) has_conditions: bool,
    /// Its faults and clients. A run can leave out each of them.
    pub(crate) parts: &'static [Part],
    /// The rare situations that its fixed seeds must reach.
    pub(crate) situations: &'static [Situation],
}

/// One node and its clients.
pub(crate) const NODE: Simulation = Simulation {
    option: "",
    nodes: [1, 1],
    has_conditions: false,
    parts: Part::OF_A_NODE,
    situations: Situation::OF_A_NODE,
};

/// Several nodes and their clients.
pub(crate) const CLUSTER: Simulation = Simulation {
    option: "--cluster ",
    nodes: [3, 7],
    has_conditions: false,
    parts: Part::OF_A_CLUSTER,
    situations: Situation::OF_A_CLUSTER,
};

/// The same with conditional writes and transactions, whose leaders compete.
pub(crate) const CONDITIONAL: Simulation = Simulation {
    option: "--conditional ",
    has_conditions: true,
    situations: Situation::OF_CONDITIONAL_WRITES,
    ..CLUSTER
};

/// How a run ended.
pub(crate) struct Outcome {
    pub(crate) trace: Trace,
    pub(crate) violation: Option<Violation>,
    /// How often the run reached each rare situation.
    pub(crate) reached: BTreeMap<Situation, u64>,
}

impl Simulation {
    /// Runs one seed to its end. `is_recorded` says whether the trace is recorded as text.
    pub(crate) fn run(
        self,
        seed: u64,
        mutation: Option<Mutation>,
        shape: &Shape,
        is_recorded: bool,
    ) -> Outcome {
        turn_on(mutation);
        let (trace, violation) = cluster::run(
            self,
            seed,
            &shape.within(self.parts),
            Trace::new(is_recorded),
        );
        turn_on(None);
        Outcome {
            trace,
            violation,
            reached: coverage::take_counts(),
        }
    }
}
