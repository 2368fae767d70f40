//! A depth-first search. It visits each state once, unless it reaches the state again in fewer
//! steps.

use crate::cluster::Cluster;
use crate::step::{Bounds, Step, possible_steps};
use std::collections::hash_map::{Entry, HashMap};

/// One state in this many is also run to rest, to check convergence.
const RESTS_EACH: u64 = 64;

/// How a search ended.
pub(crate) struct SearchResult {
    /// How many different states there are.
    pub(crate) states: usize,
    /// The broken invariant, and the path to it.
    pub(crate) broken: Option<String>,
}

struct Search {
    bounds: Bounds,
    /// For each visited state, the number of steps that were left.
    seen: HashMap<u64, usize>,
    broken: Option<String>,
}

/// Visits every state within the bounds, starting from the state that `before` leads to.
pub(crate) fn search(copies: usize, before: &[Step], bounds: Bounds) -> SearchResult {
    let mut cluster = Cluster::new(copies);
    before.iter().for_each(|step| cluster.apply(*step));
    let mut search = Search {
        bounds,
        seen: HashMap::new(),
        broken: None,
    };
    search.visit(&cluster, bounds.steps, &mut Vec::new());
    SearchResult {
        states: search.seen.len(),
        broken: search.broken,
    }
}

impl Search {
    fn visit(&mut self, cluster: &Cluster, steps_left: usize, path: &mut Vec<Step>) {
        let fingerprint = cluster.fingerprint();
        match self.seen.entry(fingerprint) {
            Entry::Occupied(seen) if *seen.get() >= steps_left => return,
            Entry::Occupied(mut seen) => _ = seen.insert(steps_left),
            Entry::Vacant(unseen) => _ = unseen.insert(steps_left),
        }
        let is_left_to_rest = fingerprint.is_multiple_of(RESTS_EACH);
        let rests = || {
            if is_left_to_rest {
                cluster.becomes_equal()
            } else {
                Ok(())
            }
        };
        if let Err(promise) = cluster.check_invariants().and_then(|()| rests()) {
            let path: Vec<String> = path.iter().map(|step| format!("{step:?}")).collect();
            self.broken = Some(format!("{promise}, after {path:#?}"));
            return;
        }
        if steps_left == 0 {
            return;
        }
        for step in possible_steps(cluster, self.bounds) {
            let mut next = cluster.clone();
            next.apply(step);
            path.push(step);
            self.visit(&next, steps_left - 1, path);
            path.pop();
            if self.broken.is_some() {
                return;
            }
        }
    }
}
