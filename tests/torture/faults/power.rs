//! Power cuts, and disks that stall or fail. These need [`VolatileDisks`].

use super::processes::start_or_report;
use crate::cluster::TestCluster;
use crate::volatile::VolatileDisks;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

pub(super) fn cut(cluster: &mut TestCluster, at: usize, rng: &mut StdRng) -> Result<(), String> {
    cut_nodes(cluster, &[at], rng);
    Ok(())
}

pub(super) fn cut_all(cluster: &mut TestCluster, _: usize, rng: &mut StdRng) -> Result<(), String> {
    let all: Vec<usize> = (0..cluster.members.len())
        .filter(|&at| cluster.is_running(at))
        .collect();
    cut_nodes(cluster, &all, rng);
    all.iter().for_each(|&at| start_or_report(cluster, at));
    Ok(())
}

/// The disk completes no flush.
pub(super) fn stall(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.hinder(at);
    disks(cluster).stall_after(&[at], 0);
    Ok(())
}

/// Each flush of the disk takes a little less than a stall.
pub(super) fn slow_down(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cluster.hinder(at);
    disks(cluster).delay_flushes(at, Duration::from_millis(rng.random_range(600..950)));
    Ok(())
}

pub(super) fn resume(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    disks(cluster).resume();
    disks(cluster).delay_flushes(at, Duration::ZERO);
    cluster.unhinder(at);
    Ok(())
}

/// One write of the disk fails. The node may exit, and is then restarted on the same page cache.
pub(super) fn fail(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.members[at].may_end = true;
    cluster.hinder(at);
    disks(cluster).fail_write(at, "");
    Ok(())
}

/// A power cut shows whether the node has relied on pages that the failed write left only in
/// memory.
pub(super) fn cut_after_failure(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cut_nodes(cluster, &[at], rng);
    cluster.members[at].may_end = false;
    start_or_report(cluster, at);
    cluster.unhinder(at);
    Ok(())
}

fn cut_nodes(cluster: &mut TestCluster, nodes: &[usize], rng: &mut StdRng) {
    // Most of the time a disk's cache is empty. A short stall lets the cut meet a flush.
    disks(cluster).stall_after(nodes, 0);
    std::thread::sleep(Duration::from_millis(rng.random_range(0..100)));
    let processes = nodes
        .iter()
        .filter_map(|&at| cluster.members[at].process.take())
        .collect();
    cluster.look();
    disks(cluster).cut(nodes, processes, rng.random());
}

fn disks(cluster: &TestCluster) -> &VolatileDisks {
    cluster
        .volatile_disks
        .as_ref()
        .expect("a run with this fault has such disks")
}
