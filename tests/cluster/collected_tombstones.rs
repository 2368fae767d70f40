//! Each node collects tombstones by itself, also while one node is down.

use crate::replicas::wait_until_nodes_agree;
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{Cluster, wait_within};

const ITEMS: usize = 50;

#[test]
fn a_node_that_was_away_resurrects_no_item_whose_tombstone_was_collected() {
    let mut cluster = Cluster::start_under(3, "", &[("TROUPE_TOMBSTONE_DELAY_SECONDS", "1")]);
    let names: Vec<String> = (0..ITEMS).map(|n| format!("pk{n}")).collect();
    for name in &names {
        cluster.client(0).put(name, "sk", None, "value").expect(204);
    }
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    cluster.kill(2);
    let client = cluster.client(0);
    for name in &names {
        client
            .delete(name, "sk", Some(&client.read(name, "sk").token))
            .expect(204);
    }
    cluster.release_permit();
    for at in 0..2 {
        // It collects the tombstone itself, or follows the other node. That takes several
        // comparisons, 20 seconds apart.
        wait_within(2 * TIMEOUT, "the deletions are forgotten", || match cluster
            .gauge(at, "tombstones")
        {
            0 => Ok(()),
            kept => Err(format!("node {at} keeps {kept}")),
        });
    }
    cluster.start_node(2);
    cluster.wait_until_served(2);
    for name in &names {
        for at in 0..3 {
            let answer = cluster.client(at).get(name, "sk").settled();
            assert_eq!(answer.status, 404, "{name} through node {at}: {answer}");
        }
    }
    wait_until_nodes_agree(&cluster, &[0, 1, 2], &names);
}
