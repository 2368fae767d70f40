//! Kills the nodes of a cluster under load, one after the other. `tests/cluster` tests all other
//! faults.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use troupe_harness::load::{Load, check_all, for_a_while, wait_for_writes};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{Cluster, rounds};

const WRITERS: usize = 8;

#[test]
fn whatever_node_is_killed_no_acknowledged_write_is_lost_and_none_comes_back() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(WRITERS, &cluster.k2v_addrs(), &cluster.credentials, 1);
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..rounds("CLUSTER_KILLS", 6) {
        let at = rng.random_range(0..3);
        for_a_while(&mut rng);
        cluster.kill(at);

        // Each writer may still count one answer from before the kill.
        let served_meanwhile = load.acknowledged() + 3 * WRITERS as u64;
        wait_for_writes(&load, served_meanwhile, TIMEOUT);

        for_a_while(&mut rng);
        cluster.start_node(at);
        cluster.wait_until_served(at);
    }
    check_all(&cluster, load);
}
