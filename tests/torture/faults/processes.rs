//! Process faults: nodes that are killed, stopped, frozen and restarted.

use crate::cluster::TestCluster;
use rand::RngExt;
use rand::rngs::StdRng;

/// `kill -9`.
pub(super) fn kill(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.kill(at);
    Ok(())
}

/// As an operator stops it.
pub(super) fn stop(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.stop(&[at]);
    Ok(())
}

pub(super) fn start(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    start_or_report(cluster, at);
    Ok(())
}

/// A node that does not start on what it left behind has broken a promise.
pub(super) fn start_or_report(cluster: &mut TestCluster, at: usize) {
    if let Err(error) = cluster.start_node(at) {
        cluster.violations.add(error);
    }
}

/// Restarts a node that lost data. It counts as down until its replicas are complete.
pub(super) fn start_recovering(
    cluster: &mut TestCluster,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    cluster.members[at].is_recovering = true;
    start_or_report(cluster, at);
    Ok(())
}

/// SIGSTOP.
pub(super) fn hang(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.hinder(at);
    cluster.signal(at, "STOP");
    Ok(())
}

pub(super) fn go_on(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.signal(at, "CONT");
    cluster.unhinder(at);
    Ok(())
}

/// A rolling restart: the next node is stopped when the one before serves again.
pub(super) fn restart_one_after_the_other(
    cluster: &mut TestCluster,
    _: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    for at in 0..cluster.members.len() {
        if cluster.is_running(at) {
            cluster.stop(&[at]);
            start_or_report(cluster, at);
            cluster.wait_until_whole()?;
        }
    }
    Ok(())
}

/// All at once: killed, or stopped as by an operator.
pub(super) fn restart_all(
    cluster: &mut TestCluster,
    _: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    let all: Vec<usize> = (0..cluster.members.len())
        .filter(|&at| cluster.is_running(at))
        .collect();
    if rng.random() {
        all.iter().for_each(|&at| cluster.kill(at));
    } else {
        cluster.stop(&all);
    }
    all.iter().for_each(|&at| start_or_report(cluster, at));
    Ok(())
}
