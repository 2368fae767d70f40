//! The replication factor of a cluster, from one to five. In some runs operators change it while
//! clients are active.

use crate::random::Random;
use crate::shape::{Part, Shape};
use troupe_control::layout::{LayoutParameters, ParameterChanges};

/// The largest replication factor.
const COPIES_MAX: usize = 5;

/// The percentage of runs with a random factor, and of runs in which operators change it.
const ANY_PERCENT: u64 = 60;
const CHANGING_PERCENT: u64 = 40;

/// In those runs, the percentage of layout changes that change the factor.
const CHANGES_PERCENT: u64 = 50;

/// Gives these choices their own random stream, so that they do not shift the rest of a run.
const STREAM: u64 = 3 << 32;

/// The replication factors of one run.
pub(crate) struct Copies {
    random: Random,
    /// In the first layout version.
    first: u8,
    /// The largest in any version.
    max: u8,
    is_changing: bool,
}

impl Copies {
    /// For a cluster of `nodes` nodes. The factor is `usual` unless another one is drawn.
    pub(super) fn new(seed: u64, nodes: usize, usual: u8, shape: &Shape) -> Copies {
        let mut random = Random::new(seed ^ STREAM);
        let any = 1 + random.below(nodes.min(COPIES_MAX)) as u8;
        let is_any = random.percent(ANY_PERCENT) && shape.has(Part::Factors);
        let is_changing = random.percent(CHANGING_PERCENT) && shape.has(Part::Factors);
        let first = if is_any { any } else { usual };
        let max = if is_changing {
            nodes.min(COPIES_MAX) as u8
        } else {
            first
        };
        Copies {
            random,
            first,
            max,
            is_changing,
        }
    }

    /// The parameters in every node's configuration.
    pub(super) fn configured(&self) -> LayoutParameters {
        LayoutParameters::replicated(self.first)
    }

    /// The number of nodes that must keep their capacity.
    pub(super) fn max(&self) -> usize {
        usize::from(self.max)
    }

    /// The change of parameters that an operator stages along with the roles, if any.
    pub(super) fn change(&mut self) -> Option<ParameterChanges> {
        if !self.is_changing || !self.random.percent(CHANGES_PERCENT) {
            return None;
        }
        let replication_factor = Some(1 + self.random.below(self.max()) as u8);
        Some(ParameterChanges {
            replication_factor,
            ..ParameterChanges::default()
        })
    }
}
