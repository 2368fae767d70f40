//! Tests that a binary for another CPU architecture can share data directories and a cluster with
//! the binary under test.
//!
//! `TROUPE_TEST_OTHER_ARCHITECTURE` is the path of the other binary. `.ci/run arm64` sets it to a
//! script that starts QEMU.

use std::collections::BTreeMap;
use std::path::PathBuf;
use troupe_harness::load::{Load, check_all, wait_for_writes};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{Client, Cluster, Home, Item, Node, binary};

const WRITERS: usize = 4;

fn other_binary() -> PathBuf {
    std::env::var_os("TROUPE_TEST_OTHER_ARCHITECTURE")
        .expect("`.ci/run arm64` sets TROUPE_TEST_OTHER_ARCHITECTURE")
        .into()
}

/// Checks that the node has these items with these tokens. Then replaces each by its token, and
/// adds items of each kind.
fn check_and_change(client: &Client, items: &mut BTreeMap<String, Item>, turn: usize) {
    for (sort_key, item) in &mut *items {
        assert_eq!(client.read("pk", sort_key), *item, "{sort_key}");
        let value = format!("replaced in turn {turn}");
        *item = client.write("pk", sort_key, Some(&item.token), &value);
        assert!(item.holds(&[Some(&value)]), "{sort_key}: {item:?}");
    }

    let [short, long, siblings, deleted] =
        ["short", "long", "siblings", "deleted"].map(|kind| format!("{kind}-{turn}"));
    let every_byte: Vec<u8> = (0..=u8::MAX).cycle().take(100_000).collect();
    client.write("pk", &short, None, "x");
    client.write("pk", &long, None, every_byte);
    client.write("pk", &siblings, None, "one");
    client.write("pk", &siblings, None, "another");
    let token = client.write("pk", &deleted, None, "gone").token;
    client.delete("pk", &deleted, Some(&token)).expect(204);
    // Without a value beside it, the tombstone could be collected before the next turn.
    client.write("pk", &deleted, None, "later");

    for sort_key in [short, long, siblings, deleted] {
        let item = client.read("pk", &sort_key);
        items.insert(sort_key, item);
    }
}

#[test]
#[ignore = "needs another architecture"]
fn a_data_folder_moves_in_both_directions_after_a_stop_and_after_a_crash() {
    for binaries in [[binary(), other_binary()], [other_binary(), binary()]] {
        let mut home = Home::new();
        let mut items = BTreeMap::new();
        // A stop leaves the items in the tree, and a crash leaves them in the journal.
        let ends = [Node::stop, Node::kill, Node::kill, Node::stop];
        for (turn, end) in ends.into_iter().enumerate() {
            home.hand_to(&binaries[turn % 2]);
            let node = Node::dev_in(home, &[]);
            check_and_change(&node.client(), &mut items, turn);
            home = end(node);
        }
    }
}

#[test]
#[ignore = "needs another architecture"]
fn a_mixed_cluster_loses_no_write_whichever_kind_of_node_is_killed() {
    const OTHER: usize = 2;
    let mut cluster = Cluster::start(3);
    cluster.stop(OTHER);
    cluster.start_node_as(OTHER, &other_binary());
    cluster.wait_until_served(OTHER);

    let load = Load::start(WRITERS, &cluster.k2v_addrs(), &cluster.credentials, 1);
    // While node 0 is down, each quorum has a node of either kind.
    for at in [0, OTHER] {
        cluster.kill(at);
        wait_for_writes(&load, load.acknowledged() + 50, TIMEOUT);
        cluster.start_node(at);
        cluster.wait_until_served(at);
    }
    check_all(&cluster, load);
    cluster.wait_until_compared(OTHER);
}
