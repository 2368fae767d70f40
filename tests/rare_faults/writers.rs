//! Writers that generate a light load, and check at the end that all acknowledged writes exist.

use std::time::Duration;
use troupe_harness::load::Load;
use troupe_harness::{Cluster, wait_until};

/// Starts four writers that use these nodes. Loads on one cluster need different seeds.
pub(crate) fn start(cluster: &Cluster, nodes: &[usize], seed: u64) -> Load {
    let addrs: Vec<_> = nodes
        .iter()
        .map(|&at| cluster.members[at].k2v_addr)
        .collect();
    Load::paced(
        4,
        &addrs,
        &cluster.credentials,
        seed,
        Duration::from_millis(200),
    )
}

#[track_caller]
pub(crate) fn wait_for_progress(load: &Load) {
    let goal = load.acknowledged() + 30;
    wait_until("writes are acknowledged", || match load.acknowledged() {
        count if count >= goal => Ok(()),
        count => Err(format!("{count} of {goal}")),
    });
}

/// Stops the writers, and checks their writes through these nodes.
pub(crate) fn check(cluster: &Cluster, nodes: &[usize], load: Load) {
    wait_for_progress(&load);
    let mut acknowledged = 0;
    let mut unknown = 0;
    for writer in load.finish() {
        for &at in nodes {
            cluster.wait_until_served(at);
            writer.check(cluster.members[at].k2v_addr, &cluster.credentials);
        }
        acknowledged += writer.acknowledged;
        unknown += writer.unknown;
    }
    println!(
        "{}: {acknowledged} acknowledged, {unknown} unknown",
        std::thread::current().name().unwrap()
    );
}
