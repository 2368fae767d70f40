//! Tracks the nodes' resource use over a long run, and checks that it stays flat.

use crate::cluster::TestCluster;
use crate::resources::{ResourceUse, Resources};
use std::time::{Duration, Instant};

/// The time between two samples.
const EVERY: Duration = Duration::from_secs(20);

type Measure = fn(&ResourceUse) -> u64;

/// The sampled resources, and how much more of each the last third may use than the second one. The
/// margin allows for a checkpoint, a few links or an allocator's caches. In the first third, caches
/// fill.
const MEASURES: [(&str, Measure, u64); 3] = [
    ("files", |held| held.files, 8),
    ("KiB of memory", |held| held.memory_kib, 12 << 10),
    ("KiB of disk", |held| held.disk_kib, 12 << 10),
];

pub(crate) struct ResourceTrend {
    begun: Instant,
    due: Instant,
    pub(crate) looks: Vec<(Duration, Resources)>,
}

impl ResourceTrend {
    pub(crate) fn new() -> ResourceTrend {
        let now = Instant::now();
        ResourceTrend {
            begun: now,
            due: now,
            looks: Vec::new(),
        }
    }

    /// Samples all nodes if a sample is due.
    pub(crate) fn look(&mut self, cluster: &TestCluster) {
        if Instant::now() >= self.due {
            self.due = Instant::now() + EVERY;
            self.looks
                .push((self.begun.elapsed(), Resources::of(cluster)));
        }
    }

    /// Prints each node's resource use, and returns the resources that grew.
    pub(crate) fn decision(&self) -> Vec<String> {
        let nodes = self
            .looks
            .iter()
            .flat_map(|(_, held)| held.0.keys())
            .max()
            .map_or(0, |last| last + 1);
        let mut grown = Vec::new();
        println!("| node | held | second third | last third | most |\n|---|---|---|---|---|");
        for at in 0..nodes {
            for (name, measure, more_max) in MEASURES {
                let seen: Vec<u64> = self
                    .looks
                    .iter()
                    .filter_map(|(_, held)| held.0.get(&at).map(measure))
                    .collect();
                let Some((second, last)) = thirds(&seen) else {
                    continue;
                };
                println!(
                    "| {at} | {name} | {second} | {last} | {} |",
                    seen.iter().max().unwrap_or(&0)
                );
                if last > second + more_max {
                    grown.push(format!(
                        "node {at} held {second} {name}, and {last} in the last third"
                    ));
                }
            }
        }
        grown
    }
}

/// The medians of the second and of the last third.
fn thirds(seen: &[u64]) -> Option<(u64, u64)> {
    let third = seen.len() / 3;
    let median = |part: &[u64]| {
        let mut part = part.to_vec();
        part.sort_unstable();
        part.get(part.len() / 2).copied()
    };
    Some((
        median(&seen[third..2 * third])?,
        median(&seen[2 * third..])?,
    ))
}

#[test]
fn caches_that_fill_are_distinguished_from_leaks() {
    assert_eq!(thirds(&[1, 5, 9, 10, 10, 10, 10, 99, 10]), Some((10, 10)));
    assert_eq!(thirds(&[1, 2, 3, 4, 5, 6, 7, 8, 9]), Some((5, 8)));
    assert_eq!(thirds(&[1]), None);
}
