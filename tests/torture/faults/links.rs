//! Links that are cut, slow or lossy, or that reorder packets.

use crate::cluster::TestCluster;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use troupe_harness::network::Link;

/// Changes the links between all pairs of nodes for which `is_meant`, in the directions for which
/// it is.
fn change(
    cluster: &TestCluster,
    is_meant: impl Fn(usize, usize) -> bool,
    change: impl Fn(&mut Link),
) {
    let nodes = cluster.members.len();
    for from in 0..nodes {
        for to in (0..nodes).filter(|&to| to != from && is_meant(from, to)) {
            cluster.network.change(from, to, &change);
        }
    }
    cluster.look();
}

fn cut(link: &mut Link) {
    link.is_cut = true;
}

/// One node from all others; clients still reach it.
pub(super) fn cut_node(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    change(cluster, |from, to| from == at || to == at, cut);
    Ok(())
}

/// Two parts of any sizes.
pub(super) fn cut_halves(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    let mut is_left: Vec<bool> = cluster.members.iter().map(|_| rng.random()).collect();
    is_left[at] = true;
    let other = (at + 1) % is_left.len();
    is_left[other] = false;
    change(cluster, |from, to| is_left[from] != is_left[to], cut);
    Ok(())
}

/// What one node sends arrives nowhere, or nothing arrives at it.
pub(super) fn cut_one_way(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    let sends = rng.random();
    change(
        cluster,
        |from, to| if sends { from == at } else { to == at },
        cut,
    );
    Ok(())
}

/// Two parts that do not see each other, and one node that sees both.
pub(super) fn leave_a_bridge(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    let turn = usize::from(rng.random::<bool>());
    let side = |node: usize| (node + turn) % 2;
    change(
        cluster,
        |from, to| from != at && to != at && side(from) != side(to),
        cut,
    );
    Ok(())
}

/// One node is behind a tunnel that drops large packets. Handshakes and pings pass it.
pub(super) fn narrow(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    change(
        cluster,
        |from, to| from == at || to == at,
        |link| link.packet_bytes_max = Some(1380),
    );
    Ok(())
}

pub(super) fn delay(cluster: &mut TestCluster, _: usize, rng: &mut StdRng) -> Result<(), String> {
    let delay = Duration::from_millis(rng.random_range(5..150));
    change(cluster, |_, _| true, |link| link.delay = delay);
    Ok(())
}

pub(super) fn lose(cluster: &mut TestCluster, _: usize, rng: &mut StdRng) -> Result<(), String> {
    let percent = rng.random_range(1..20);
    change(cluster, |_, _| true, |link| link.lost_percent = percent);
    Ok(())
}

/// The delay varies so much that packets overtake each other.
pub(super) fn reorder(cluster: &mut TestCluster, _: usize, rng: &mut StdRng) -> Result<(), String> {
    let jitter = Duration::from_millis(rng.random_range(5..60));
    change(cluster, |_, _| true, |link| link.jitter = jitter);
    Ok(())
}

pub(super) fn reconnect(cluster: &mut TestCluster, _: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.network.reconnect();
    cluster.look();
    Ok(())
}
