//! Tests the creation of a new cluster from the data of one node.

use crate::faults::lose_disk;
use crate::users::read_as_user;
use serde_json::json;
use std::path::Path;
use troupe_harness::{Cluster, wait_for_text};
use troupe_harness::{now_ms, wait_for_status};

const ITEMS: usize = 60;

fn write_items(cluster: &Cluster) {
    for item in 0..ITEMS {
        cluster
            .client(item % 3)
            .put(&format!("p{item}"), "sk", None, "kept")
            .expect(204);
    }
    (0..3).for_each(|at| cluster.wait_for_gauge(at, "items", ITEMS as u64));
}

fn missing(cluster: &Cluster, at: usize) -> Vec<usize> {
    let client = cluster.client(at);
    (0..ITEMS)
        .filter(|item| {
            !client
                .read(&format!("p{item}"), "sk")
                .holds(&[Some("kept")])
        })
        .collect()
}

/// Runs the command at a stopped node, which gets a new id.
pub(crate) fn revive(cluster: &mut Cluster, at: usize) {
    cluster.members[at].id = cluster
        .command(at, &["meta", "new-cluster", "--yes", "-q"])
        .trim()
        .to_owned();
}

#[test]
fn one_surviving_copy_becomes_a_new_cluster_and_grows_again() {
    let mut cluster = Cluster::start(3);
    write_items(&cluster);
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    let running = cluster.try_command(0, &["meta", "new-cluster", "--yes"]);
    assert!(!running.is_success(), "the node runs");
    (0..3).for_each(|at| cluster.stop(at));
    let asked = cluster.try_command(0, &["meta", "new-cluster"]);
    assert!(asked.err.contains("--yes"), "it asks first: {asked:?}");

    // If the old list of peers cannot be removed, the node keeps its old key and does not start.
    let meta = cluster.home(0).path().join("meta");
    std::fs::remove_file(meta.join("peers")).unwrap();
    std::fs::create_dir(meta.join("peers")).unwrap();
    let interrupted = cluster.try_command(0, &["meta", "new-cluster", "--yes"]);
    assert!(!interrupted.is_success(), "{interrupted:?}");
    assert!(meta.join("node_key.new-cluster").exists());
    std::fs::remove_dir(meta.join("peers")).unwrap();

    revive(&mut cluster, 0);
    cluster.start_node(0);
    cluster.wait_until_served(0);
    assert_eq!(missing(&cluster, 0), [0_usize; 0]);
    cluster.client(0).put("new", "sk", None, "x").expect(204);
    cluster.command(0, &["bucket", "create", "after"]);

    // A node of the old cluster comes back: neither takes anything from the other.
    cluster.start_node(1);
    wait_for_text("different clusters", || cluster.node(1).log());
    assert!(
        !cluster
            .command(0, &["layout", "show"])
            .contains(&cluster.members[1].id)
    );
    cluster.stop(1);

    for at in [1, 2] {
        lose_disk(&cluster.home(at).path().join("meta"));
        cluster.start_node(at);
    }
    cluster.wait_until_all_are_linked();
    // It has one copy of everything so far.
    cluster.command(0, &["layout", "config", "--replication-factor", "3"]);
    cluster.assign(&[0, 1, 2]);
    for at in [1, 2] {
        cluster.wait_until_served(at);
        crate::faults::wait_until_whole(&cluster, at);
    }
    (0..3).for_each(|at| crate::membership::wait_until_converged_at(&cluster, at));
    cluster.kill(0);
    assert_eq!(missing(&cluster, 1), [0_usize; 0]);
    cluster.client(2).put("newer", "sk", None, "x").expect(204);
}

/// Regression: the node started under a new id, which had no role, and deleted all items.
#[test]
fn a_store_without_its_key_is_rejected_and_can_become_a_new_cluster() {
    let mut cluster = Cluster::start(3);
    write_items(&cluster);
    (0..3).for_each(|at| cluster.stop(at));
    let key = |at| cluster.home(at).path().join("meta/node_key");

    std::fs::copy(key(1), key(0)).unwrap();
    let error = cluster.try_command(0, &["server"]).err;
    let owner = format!("belongs to node {}", &cluster.members[0].id[..16]);
    assert!(error.contains(&owner), "{error}");

    std::fs::remove_file(key(0)).unwrap();
    for command in [&["server"][..], &["node", "init"], &["node", "id"]] {
        let error = cluster.try_command(0, command).err;
        assert!(error.contains("a store, but no `node_key`"), "{error}");
        assert!(error.contains("troupe meta new-cluster"), "{error}");
    }
    assert!(!key(0).exists());

    revive(&mut cluster, 0);
    cluster.start_node(0);
    cluster.wait_until_served(0);
    assert_eq!(missing(&cluster, 0), [0_usize; 0]);
}

/// Regression: the peers rejected the new id because of the ping counts of the old id.
#[test]
fn a_node_with_a_new_id_joins_although_the_list_of_peers_of_its_old_id_is_left() {
    let mut cluster = Cluster::start(3);
    write_items(&cluster);
    cluster.stop(0);
    let meta = cluster.home(0).path().join("meta");
    cluster.start_node(0);
    wait_for_text("pings ", || {
        std::fs::read_to_string(meta.join("peers")).unwrap()
    });
    cluster.stop(0);
    let peers = std::fs::read(meta.join("peers")).unwrap();
    lose_disk(&meta);
    std::fs::remove_file(meta.join("node_key")).unwrap();
    std::fs::write(meta.join("peers"), peers).unwrap();

    let id = cluster.command(0, &["node", "init", "-q"]);
    cluster.start_node(0);
    wait_for_text(&id[..16], || cluster.command(1, &["status"]));
}

/// Regression: the alarm advised a replacement, which needs a majority.
#[test]
fn with_one_of_two_nodes_dead_the_alarm_and_a_replacement_name_the_way_out() {
    let mut cluster = Cluster::start(2);
    let spare = cluster.add_node();
    cluster.wait_until_all_are_linked();
    cluster.kill(1);

    let alarms = || cluster.try_command(0, &["alarms"]).printed();
    wait_for_text("troupe meta new-cluster", alarms);
    assert!(!alarms().contains("layout replace"));

    let [dead, new] = [1, spare].map(|at| cluster.members[at].id.as_str());
    let refused = cluster.try_command(0, &["layout", "replace", dead, new, "--yes"]);
    assert!(
        refused.err.contains("troupe meta new-cluster"),
        "{refused:?}"
    );
}

#[test]
fn a_snapshot_becomes_a_copy_to_try_things_on_beside_the_original() {
    let mut cluster = Cluster::start(3);
    write_items(&cluster);
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    let snapshot = cluster
        .command(0, &["meta", "snapshot", "-q"])
        .trim()
        .to_owned();
    let copy = cluster.add_node();
    cluster.stop(copy);
    let meta = cluster.home(copy).path().join("meta");
    std::fs::remove_dir_all(&meta).unwrap();
    std::fs::rename(Path::new(&snapshot), &meta).unwrap();
    revive(&mut cluster, copy);
    cluster.start_node(copy);
    cluster.wait_until_served(copy);
    assert_eq!(missing(&cluster, copy), [0_usize; 0]);
    cluster
        .client(copy)
        .put("p0", "sk", None, "changed in the copy")
        .expect(204);
    cluster.command(copy, &["key", "create", "of the copy"]);
    for at in 0..3 {
        assert_eq!(missing(&cluster, at), [0_usize; 0], "the original goes on");
        assert!(
            !cluster
                .command(at, &["key", "list"])
                .contains("of the copy")
        );
    }
}

/// Each snapshot holds the incarnations of the other nodes as of its own time, and no node knows
/// newer ones.
#[test]
fn nodes_that_all_go_back_to_their_snapshots_serve_again() {
    let mut cluster = Cluster::start(3);
    write_items(&cluster);
    (0..3).for_each(|at| cluster.wait_until_compared(at));
    let take = |at| {
        let snapshot = cluster
            .command(at, &["meta", "snapshot", "-q"])
            .trim()
            .to_owned();
        // Write between the snapshots, so that they all differ.
        cluster.command(at, &["bucket", "create", &format!("after-{at}")]);
        cluster
            .client(at)
            .put("later", &at.to_string(), None, "x")
            .expect(204);
        snapshot
    };
    let snapshots: Vec<String> = (0..3).map(take).collect();
    let issued = now_ms();
    cluster
        .client(0)
        .revoke(&json!({ "prefix": "u/ann/" }))
        .expect(204);
    (0..3).for_each(|at| cluster.stop(at));
    for (at, snapshot) in snapshots.iter().enumerate() {
        let home = cluster.home(at).path().to_owned();
        let meta = home.join("meta");
        let old = home.join("old");
        std::fs::rename(&meta, &old).unwrap();
        std::fs::rename(
            old.join(Path::new(snapshot).strip_prefix(&meta).unwrap()),
            &meta,
        )
        .unwrap();
    }
    (0..3).for_each(|at| cluster.start_node(at));
    (0..3).for_each(|at| cluster.wait_until_served(at));
    for at in 0..3 {
        assert_eq!(missing(&cluster, at), [0_usize; 0]);
        cluster
            .client(at)
            .put("now", &at.to_string(), None, "x")
            .expect(204);
        cluster.command(at, &["bucket", "create", &format!("restored-{at}")]);
    }
    let buckets = cluster.command(0, &["bucket", "list"]);
    assert!(
        buckets.contains("after-0") && !buckets.contains("after-2"),
        "{buckets}"
    );
    for at in 0..3 {
        wait_for_status("the revoked user stays out", 403, || {
            read_as_user(&cluster, at, issued)
        });
        read_as_user(&cluster, at, now_ms()).expect(404);
    }
}
