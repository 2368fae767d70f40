//! The two simulations: one node, and a whole cluster.

use crate::shape::{Part, Shape};
use crate::world::Outcome;
use crate::{cluster, world};
use troupe_actors::coverage::Situation;
use troupe_actors::mutation::Mutation;

/// One kind of run.
#[derive(Clone, Copy)]
pub(crate) struct Simulation {
    /// The option that selects it for a replay.
    pub(crate) option: &'static str,
    /// The faults and clients that a run can leave out.
    pub(crate) parts: &'static [Part],
    /// The rare situations that its fixed seeds must reach.
    pub(crate) situations: &'static [Situation],
    /// Runs one seed. The last argument says whether the trace is recorded as text.
    pub(crate) run: fn(u64, Option<Mutation>, &Shape, bool) -> Outcome,
}

/// One node and its clients.
pub(crate) const NODE: Simulation =
    Simulation { option: "", parts: Part::OF_A_NODE, situations: Situation::OF_A_NODE, run: world::run };

/// Several nodes and their clients.
pub(crate) const CLUSTER: Simulation = Simulation {
    option: "--cluster ",
    parts: Part::OF_A_CLUSTER,
    situations: Situation::OF_A_CLUSTER,
    run: cluster::run,
};

/// The same with conditional writes, whose leaders compete.
pub(crate) const CONDITIONAL: Simulation = Simulation {
    option: "--conditional ",
    parts: Part::OF_A_CLUSTER,
    situations: Situation::OF_CONDITIONAL_WRITES,
    run: cluster::run_with_conditions,
};
