//! Rows that one node's disk lost silently: they are missing, but the node's shard clock covers
//! them.

use crate::replicas::wait_until_nodes_agree;
use std::path::Path;
use troupe_harness::home::{find, hide_rows};
use troupe_harness::{Cluster, wait_for_text, wait_until};

/// The number of items in the partition that is damaged.
const NAMES: [&str; 4] = ["victim-1", "victim-2", "victim-3", "victim-4"];

/// Three nodes with the same items, those of `pk` and others, of which the second has stopped. It
/// wrote them itself, so that its clock covers them.
fn stopped() -> Cluster {
    let mut cluster = Cluster::start(3);
    let client = cluster.client(1);
    for sort_key in NAMES {
        client.put("pk", sort_key, None, "old").expect(204);
    }
    for other in 0..20 {
        client
            .put(&format!("other-{other}"), "sk", None, "value")
            .expect(204);
    }
    cluster.wait_for_gauge(1, "items", 24);
    cluster.stop(1);
    cluster
}

/// The key prefix of the item rows of partition `pk`.
fn place(meta: &Path) -> Vec<u8> {
    let data =
        std::fs::read(find(meta, "data.mdb").expect("there is a store")).expect("it is readable");
    let at = memchr::memmem::find(&data, NAMES[0].as_bytes()).expect("the item is in the tree");
    data[at - 16..at].to_vec()
}

/// Checks that the node returns every acknowledged value at once, that a write through it keeps the
/// values it has not read, and that all nodes end up with everything.
fn nothing_is_lost(mut cluster: Cluster) {
    cluster.start_node(1);
    let client = cluster.client(1);
    wait_until("the node answers", || match client.get("pk", NAMES[0]) {
        answer if answer.status == 503 => Err(answer.to_string()),
        _ => Ok(()),
    });
    assert!(client.read("pk", NAMES[0]).holds(&[Some("old")]));
    client.put("pk", NAMES[1], None, "new").expect(204);
    for at in 0..3 {
        assert!(
            cluster
                .client(at)
                .read("pk", NAMES[0])
                .holds(&[Some("old")]),
            "node {at}"
        );
        assert!(
            cluster
                .client(at)
                .read("pk", NAMES[1])
                .holds(&[Some("old"), Some("new")]),
            "node {at}"
        );
        assert!(
            cluster
                .client(at)
                .read("pk", NAMES[2])
                .holds(&[Some("old")]),
            "node {at}"
        );
    }
    let partitions: Vec<String> = (0..20)
        .map(|other| format!("other-{other}"))
        .chain(["pk".into()])
        .collect();
    wait_until_nodes_agree(&cluster, &[0, 1, 2], &partitions);
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    for at in 0..3 {
        cluster.wait_for_gauge(at, "shards_recovering", 0);
    }
    cluster.command(1, &["repair", "scrub"]);
    wait_for_text(
        "scrub done: 0 damaged items, 0 replaced, 0 partitions corrected",
        || cluster.node(1).log(),
    );
}

#[test]
fn items_that_a_disk_hides_are_taken_for_missing_and_not_for_deleted() {
    let cluster = stopped();
    let meta = cluster.home(1).path().join("meta");
    let place = place(&meta);
    // The last item stays, and the partition's counters still count all items.
    let is_hidden = |key: &[u8]| {
        key.starts_with(&place) && key.len() > 16 && !key.ends_with(NAMES[3].as_bytes())
    };
    assert!(hide_rows(&meta, is_hidden) >= 3);
    nothing_is_lost(cluster);
}

#[test]
fn a_partition_that_a_disk_hides_with_all_its_metadata_comes_back() {
    let cluster = stopped();
    let meta = cluster.home(1).path().join("meta");
    let place = place(&meta);
    // Its items, its names, and its row in the index, which lies under its bucket and its key.
    let is_hidden =
        |key: &[u8]| key.starts_with(&place) || (key.len() == 10 && key.ends_with(b"pk"));
    assert!(hide_rows(&meta, is_hidden) >= 6);
    nothing_is_lost(cluster);
}

#[test]
fn a_partition_whose_names_or_counters_a_disk_hides_stays_readable_and_writable() {
    for hides_names in [true, false] {
        let cluster = stopped();
        let meta = cluster.home(1).path().join("meta");
        let place = place(&meta);
        let is_hidden = |key: &[u8]| {
            if hides_names {
                key == place
            } else {
                key.len() == 10 && key.ends_with(b"pk")
            }
        };
        assert!(hide_rows(&meta, is_hidden) >= 1);
        nothing_is_lost(cluster);
    }
}

/// Each of the two waits for the other, whose replica is not complete either.
#[test]
fn two_disks_that_hide_rows_of_the_same_shard_wait_for_the_operator() {
    let mut cluster = stopped();
    cluster.wait_for_gauge(2, "items", 24);
    cluster.stop(2);
    for at in [1, 2] {
        let meta = cluster.home(at).path().join("meta");
        let place = place(&meta);
        assert!(
            hide_rows(&meta, |key: &[u8]| key.starts_with(&place)
                && key.len() > 16)
                >= 4
        );
    }
    cluster.start_node(1);
    cluster.start_node(2);
    wait_until("both nodes lack something", || {
        let _looks_at_the_shard = cluster.client(0).get("pk", NAMES[0]);
        match [1, 2].map(|at| cluster.gauge(at, "shards_recovering")) {
            [1, 1] => Ok(()),
            shards => Err(format!("{shards:?}")),
        }
    });
    assert_eq!(
        cluster.client(0).get("pk", NAMES[0]).status,
        503,
        "one of three replicas is no majority"
    );
    assert!(
        cluster
            .command(2, &["status"])
            .contains("lost rows of 1 of its shards")
    );
    let reported = cluster.command(1, &["repair", "lost-data", "--yes"]);
    assert!(
        reported.contains("lost rows of 1 of its shards"),
        "{reported}"
    );
    wait_until("both vote again", || {
        match [1, 2].map(|at| cluster.gauge(at, "shards_recovering")) {
            [0, 0] => Ok(()),
            shards => Err(format!("{shards:?}")),
        }
    });
    for (at, name) in (0..3).zip(NAMES) {
        assert!(
            cluster.client(at).read("pk", name).holds(&[Some("old")]),
            "{name} at node {at}"
        );
    }
    wait_until_nodes_agree(&cluster, &[0, 1, 2], &["pk".into()]);
}
