//! Shrinks a run that breaks an invariant.

use crate::shape::Shape;
use crate::simulation::Simulation;
use troupe_base::mutation::Mutation;
use troupe_test_kit::effort::tried;

/// The number of seeds to try for each smaller shape, in a whole and in a short test run. Without a
/// part, the same seed gives another run.
const SEEDS_PER_SHAPE: [u64; 2] = [300, 50];

/// A run that breaks an invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failing {
    pub(crate) seed: u64,
    pub(crate) shape: Shape,
    pub(crate) invariant: &'static str,
}

/// The smallest run found that breaks the same invariant; `None` if the seed breaks none.
pub(crate) fn minimise(
    simulation: Simulation,
    seed: u64,
    mutation: Option<Mutation>,
    shape: Shape,
) -> Option<Failing> {
    let invariant = simulation
        .run(seed, mutation, &shape, false)
        .violation?
        .invariant;
    let mut best = Failing {
        seed,
        shape,
        invariant,
    };
    for part in simulation.parts {
        let mut shape = best.shape.clone();
        shape.without.push(*part);
        best = smaller(simulation, &best, &shape, mutation).unwrap_or(best);
    }
    let mut requests_max = 100;
    while requests_max > 0 {
        let shape = Shape {
            requests_max,
            ..best.shape.clone()
        };
        let Some(found) = smaller(simulation, &best, &shape, mutation) else {
            break;
        };
        best = found;
        requests_max = (requests_max * 3 / 4).min(requests_max - 1);
    }
    Some(best)
}

fn smaller(
    simulation: Simulation,
    best: &Failing,
    shape: &Shape,
    mutation: Option<Mutation>,
) -> Option<Failing> {
    let breaks_it = |seed: &u64| {
        let violation = simulation.run(*seed, mutation, shape, false).violation;
        violation.is_some_and(|violation| violation.invariant == best.invariant)
    };
    let [whole, part] = SEEDS_PER_SHAPE;
    let mut seeds = (0..tried(whole, part)).map(|step| best.seed.wrapping_add(step));
    let seed = seeds.find(breaks_it)?;
    Some(Failing {
        seed,
        shape: shape.clone(),
        invariant: best.invariant,
    })
}
