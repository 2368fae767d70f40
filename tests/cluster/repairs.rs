//! A row that one node's disk damaged.

use crate::membership::wait_until_settled;
use std::fs;
use std::path::Path;
use troupe_harness::home::{damage, find, hide_rows};
use troupe_harness::{Cluster, wait_for_text, wait_until};

const VALUE: &str = "the value that one disk is going to damage";

/// Three nodes with two items.
fn written() -> Cluster {
    let cluster = Cluster::start(3);
    let client = cluster.client(0);
    client.put("pk", "victim", None, VALUE).expect(204);
    client.put("pk", "other", None, "value").expect(204);
    cluster.wait_for_gauge(1, "items", 2);
    cluster
}

/// The key of an item's row: 16 bytes of its partition's place, and its sort key.
fn item_key(meta: &Path, sort_key: &[u8]) -> Vec<u8> {
    let data =
        fs::read(find(meta, "data.mdb").expect("there is a store")).expect("the tree is readable");
    let at = memchr::memmem::find(&data, sort_key).expect("the item is in the tree");
    data[at - 16..at + sort_key.len()].to_vec()
}

/// Three nodes with two items, and one flipped bit in the second node's row of an item.
fn damaged() -> Cluster {
    let mut cluster = written();
    cluster.stop(1);
    damage(
        &cluster.home(1).path().join("meta"),
        VALUE.as_bytes(),
        VALUE.replacen("the", "uhe", 1).as_bytes(),
    );
    cluster.start_node(1);
    // Until the node votes, reads do not use it.
    cluster.command(1, &["healthcheck", "--wait", "1m"]);
    cluster
}

#[test]
fn a_damaged_item_is_replaced_from_the_other_replicas() {
    let cluster = damaged();
    let scrub = |expected: &str| {
        let said = cluster.command(1, &["repair", "scrub", "--wait"]);
        assert!(said.contains(expected), "{said}");
    };
    scrub("last scrub: 1 damaged items, 1 of them replaced");
    scrub("last scrub: 0 damaged items, 0 of them replaced, 0 partitions corrected");
    for at in 0..3 {
        assert!(
            cluster
                .client(at)
                .read("pk", "victim")
                .holds(&[Some(VALUE)])
        );
    }
}

#[test]
fn a_damaged_item_is_replaced_when_it_is_read() {
    let cluster = damaged();
    assert!(cluster.client(1).read("pk", "victim").holds(&[Some(VALUE)]));
    wait_for_text("is replaced with the copy of the other replicas", || {
        cluster.node(1).log()
    });
    cluster.command(1, &["repair", "scrub"]);
    let is_intact =
        |log: &str| log.contains("scrub done: 0 damaged items, 0 replaced, 0 partitions corrected");
    wait_until("a scrub finds nothing", || match cluster.node(1).log() {
        log if is_intact(&log) => Ok(()),
        log => Err(log),
    });
}

/// The rows vanish after their row check, so only a scrub notices it. A shard that still counted as
/// complete would take its missing item for deleted, and delete it at the other replicas too.
#[test]
fn a_scrub_has_every_shard_refilled_that_lacks_rows() {
    // With a random bucket id, any two of these may share a shard.
    const PARTITIONS: [&str; 4] = ["pk", "second", "third", "fourth"];
    let mut cluster = written();
    for pk in &PARTITIONS[1..] {
        cluster.client(0).put(pk, "victim", None, VALUE).expect(204);
    }
    cluster.wait_for_gauge(1, "items", 5);
    cluster.stop(1);
    let meta = cluster.home(1).path().join("meta");
    cluster.start_node(1);
    cluster.command(1, &["healthcheck", "--wait", "1m"]);
    cluster.wait_until_compared(1);

    cluster.signal(1, "STOP");
    assert!(hide_rows(&meta, |key| key.ends_with(b"victim")) >= PARTITIONS.len());
    cluster.signal(1, "CONT");
    cluster.command(1, &["repair", "scrub"]);
    let log = wait_for_text("scrub done", || cluster.node(1).log());
    assert!(log.matches("lacks rows").count() > 1, "{log}");

    // The tree's count of its rows still includes the hidden ones.
    cluster.wait_for_gauge(1, "items", 5 + PARTITIONS.len() as u64);
    for at in 0..3 {
        for pk in PARTITIONS {
            assert!(cluster.client(at).read(pk, "victim").holds(&[Some(VALUE)]));
        }
    }
}

/// The row's key belongs to no partition: the item is missing, although the shard clock covers it.
#[test]
fn an_item_whose_key_is_damaged_comes_back_by_itself() {
    let mut cluster = written();
    cluster.stop(1);
    let meta = cluster.home(1).path().join("meta");
    let key = item_key(&meta, b"victim");
    let mut other = key.clone();
    other[15] ^= 1;
    damage(&meta, &key, &other);
    cluster.start_node(1);
    wait_until("the item is back", || {
        match (cluster.gauge(1, "items"), cluster.node(1).log()) {
            (2, log) if log.contains("lacks rows") => Ok(()),
            (items, log) => Err(format!("{items} items, {log}")),
        }
    });
    // The orphaned row does not delay the node that gains the shard.
    let leaver = cluster.members[2].id.clone();
    let fourth = cluster.add_node();
    cluster.command(0, &["layout", "remove", &leaver]);
    cluster.assign(&[fourth]);
    wait_until_settled(&cluster);
    for at in [0, 1, fourth] {
        assert!(
            cluster
                .client(at)
                .read("pk", "victim")
                .holds(&[Some(VALUE)])
        );
    }
}
