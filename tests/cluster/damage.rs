//! Tests corrupted stores on nodes that have peers. `tests/blackbox/damage.rs` tests a single node.

use crate::membership::wait_until_converged;
use crate::replicas::wait_until_nodes_agree;
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use troupe_base::ids::{BucketId, PartitionHash, PartitionKey};
use troupe_harness::damage::{
    ALARM, check_no_report, flip, salvage_directories, store_file, wait_for_metrics,
    wait_until_repaired,
};
use troupe_harness::{BUCKET, Cluster, Home, base64, wait_for_status, wait_for_text};

const PARTITIONS: usize = 20;

/// Each partition takes several pages, so that one page belongs to few shards.
const ITEMS_PER_PARTITION: usize = 30;

fn partition_key(partition: usize) -> String {
    format!("partition-{partition:02}")
}

fn value(partition: usize, item: usize) -> String {
    format!("{:.<400}", format!("the value {partition}/{item}"))
}

fn meta(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.members[at].cli.file.with_file_name("meta")
}

/// Returns three nodes that all store every item.
fn filled() -> Cluster {
    let cluster = Cluster::start(3);
    for partition in 0..PARTITIONS {
        let item = |item| {
            let value = base64(value(partition, item));
            json!({ "pk": partition_key(partition), "sk": format!("{item:02}"), "v": value })
        };
        let items = (0..ITEMS_PER_PARTITION).map(item).collect();
        cluster
            .client(partition % 3)
            .insert_batch(&items)
            .expect(204);
    }
    for at in 0..3 {
        cluster.wait_for_gauge(at, "items", (PARTITIONS * ITEMS_PER_PARTITION) as u64);
        cluster.wait_until_incarnation_is_persisted(at);
    }
    cluster
}

/// Checks all items through each running node.
#[track_caller]
fn check_all_items(cluster: &Cluster) {
    for at in (0..3).filter(|at| cluster.is_running(*at)) {
        let client = cluster.client(at);
        for partition in 0..PARTITIONS {
            let items = client.list(&json!({ "partitionKey": partition_key(partition) }));
            assert_eq!(items.len(), ITEMS_PER_PARTITION, "node {at}");
            for (number, (_, item)) in items.iter().enumerate() {
                assert!(item.holds(&[Some(&value(partition, number))]), "node {at}");
            }
        }
    }
}

/// Waits until a node has repaired itself, and checks that it stores all items again.
#[track_caller]
fn check_repaired(cluster: &mut Cluster, at: usize) {
    wait_until_repaired(&meta(cluster, at), 1);
    cluster.wait_for_gauge(at, "items", (PARTITIONS * ITEMS_PER_PARTITION) as u64);
    cluster.wait_until_it_responds(at);
}

/// Flips a bit in the middle of a partition, in the `data.mdb` of a node.
fn damage_partition(cluster: &Cluster, at: usize, partition: usize) {
    let file = store_file(&meta(cluster, at), "data.mdb");
    flip(&file, value(partition, ITEMS_PER_PARTITION / 2).as_bytes());
}

/// Removes the checksums of these nodes and starts them together. Checks that each of them exits
/// with advice and leaves its store unchanged, and returns their errors.
#[track_caller]
fn refusals_without_checksums(cluster: &mut Cluster, nodes: &[usize]) -> Vec<String> {
    nodes.iter().for_each(|at| cluster.stop(*at));
    cluster.release_permit();

    let start = |cli: troupe_harness::Cli| {
        let meta = cli.file.with_file_name("meta");
        fs::remove_file(store_file(&meta, "data.sums")).unwrap();
        let data = fs::read(store_file(&meta, "data.mdb")).unwrap();

        let ran = cli.fail(&["server"]);
        let last = ran.err.lines().last().unwrap();
        assert_eq!(ran.code, 1, "{ran:?}");
        assert!(last.starts_with("error: "), "{ran:?}");
        assert!(last.contains("restore"), "{last}");
        assert!(fs::read(store_file(&meta, "data.mdb")).unwrap() == data);
        assert!(salvage_directories(&meta).is_empty());
        last.to_owned()
    };
    let starts: Vec<_> = nodes
        .iter()
        .map(|at| cluster.members[*at].cli.clone())
        .map(|cli| std::thread::spawn(move || start(cli)))
        .collect();
    starts
        .into_iter()
        .map(|start| start.join().unwrap())
        .collect()
}

#[test]
fn a_node_repairs_a_damaged_page_once_all_its_peers_are_up() {
    let mut cluster = filled();
    cluster.stop(1);
    cluster.start_node(1);
    cluster.command(1, &["healthcheck", "--wait", "1m"]);
    cluster.stop(2);

    damage_partition(&cluster, 1, 7);
    cluster.try_command(1, &["repair", "scrub"]);
    let meta = meta(&cluster, 1);
    wait_for_metrics(&meta, &[(ALARM, 1), ("troupe_shards_recovering", 1)]);
    let status = cluster.try_command(1, &["status"]).printed();
    assert!(status.contains("repairing itself"), "{status}");
    let old_files = &salvage_directories(&meta)[0];
    assert!(troupe_harness::home::find(old_files, "data.mdb").is_some());

    cluster.start_node(2);
    check_repaired(&mut cluster, 1);
    check_all_items(&cluster);
    for at in [0, 2] {
        check_no_report(&self::meta(&cluster, at), &cluster.node(at).log()).unwrap();
    }
}

#[test]
fn two_nodes_with_damage_in_different_shards_repair_themselves() {
    let mut cluster = filled();
    let bucket = hex::decode(cluster.admin(0).bucket_id(BUCKET)).unwrap();
    let bucket = BucketId(bucket.try_into().unwrap());
    let mut partitions: Vec<usize> = (0..PARTITIONS).collect();
    partitions.sort_by_key(|partition| {
        let key = PartitionKey::new(&partition_key(*partition)).unwrap();
        PartitionHash::of(bucket, &key).shard()
    });

    for (at, partition) in [(1, partitions[1]), (2, partitions[PARTITIONS - 2])] {
        cluster.stop(at);
        damage_partition(&cluster, at, partition);
    }
    (1..3).for_each(|at| cluster.start_node_unawaited(at));
    (1..3).for_each(|at| check_repaired(&mut cluster, at));
    let partitions: Vec<String> = (0..PARTITIONS).map(partition_key).collect();
    wait_until_nodes_agree(&cluster, &[0, 1, 2], &partitions);

    cluster.stop(0);
    check_all_items(&cluster);
}

#[test]
fn two_damaged_replicas_of_a_shard_repair_themselves_and_a_backup_restores_what_both_lost() {
    let mut cluster = filled();
    let backups = Home::new();
    let repository = backups.path().join("backups");
    let repository = repository.to_str().unwrap();

    // Only the two nodes that will be damaged store this item. Its value has pages of its own.
    cluster.stop(0);
    let lost = format!("{:.<20000}", "what both nodes lose");
    let client = cluster.client(1);
    let partition = partition_key(7);
    client.put(&partition, "lost", None, &lost).expect(204);
    cluster.command(1, &["backup", "create", repository]);

    for (at, item) in [(1, 0), (2, ITEMS_PER_PARTITION - 1)] {
        cluster.stop(at);
        let file = store_file(&meta(&cluster, at), "data.mdb");
        flip(&file, value(7, item).as_bytes());
        flip(&file, b"what both nodes lose");
    }

    // Neither node can recover from the other before both have found their damage.
    for at in 1..3 {
        cluster.start_node_unawaited(at);
        wait_for_metrics(&meta(&cluster, at), &[(ALARM, 1)]);
    }
    cluster.start_node_unawaited(0);
    (1..3).for_each(|at| wait_until_repaired(&meta(&cluster, at), 1));
    (0..3).for_each(|at| cluster.wait_until_it_responds(at));
    let client = cluster.client(0);
    wait_for_status("the item is lost", 404, || client.get(&partition, "lost"));
    check_all_items(&cluster);

    // The newest backup lacks the item too.
    cluster.command(0, &["backup", "create", repository]);
    let restore = |last| {
        let options = ["--bucket", BUCKET, "--mode", "missing", last];
        cluster.command(
            0,
            &[&["backup", "restore", repository], &options[..]].concat(),
        )
    };
    wait_for_text("before the cluster lost data", || restore("--dry-run"));
    restore("--yes");
    assert!(client.read(&partition, "lost").holds(&[Some(&lost)]));

    let item = json!([{ "partitionKey": partition, "start": "lost", "singleItem": true }]);
    client.delete_batch(&item).expect(200);
    cluster.stop(0);
    check_all_items(&cluster);
}

#[test]
fn a_node_replaces_its_store_while_a_joining_node_waits_for_it() {
    let mut cluster = filled();
    let joining = cluster.add_node();
    cluster.stop(1);
    fs::remove_file(store_file(&meta(&cluster, 1), "data.sums")).unwrap();
    cluster.command(0, &["layout", "remove", &cluster.members[2].id]);
    let id = cluster.members[joining].id.as_str();
    cluster.command(0, &["layout", "assign", "-z", "zone2", "-c", "1G", id]);
    cluster.command(
        0,
        &["layout", "apply", "--version", "2", "--allow-down-nodes"],
    );

    cluster.start_node_unawaited(1);
    check_repaired(&mut cluster, 1);
    cluster.wait_for_gauge(joining, "shards_receiving", 0);
    cluster.wait_for_gauge(joining, "items", (PARTITIONS * ITEMS_PER_PARTITION) as u64);
}

#[test]
#[ignore = "needs root"]
fn a_node_without_room_for_a_copy_of_its_damaged_store_fetches_its_data_from_its_peers() {
    /// A mount that ends with the test.
    struct Mount(PathBuf);
    impl Drop for Mount {
        fn drop(&mut self) {
            let _ = Command::new("umount").arg("-l").arg(&self.0).status();
        }
    }

    let mut cluster = filled();
    cluster.stop(1);
    damage_partition(&cluster, 1, 7);

    // Move the store to a disk with less free space than its journal takes.
    let mount = Mount(meta(&cluster, 1).join("store"));
    let script = r#"cp -a "$0" "$0.old"
        mount -t tmpfs -o "size=$(($(du -sm "$0" | cut -f1) + 30))m" none "$0"
        cp -a "$0.old/." "$0""#;
    let moved = Command::new("sh")
        .args(["-ec", script])
        .arg(&mount.0)
        .status();
    assert!(moved.unwrap().success());

    cluster.start_node_unawaited(1);
    check_repaired(&mut cluster, 1);
    let report = salvage_directories(&meta(&cluster, 1))[0].join("report.txt");
    assert!(fs::read_to_string(report).unwrap().contains("no room"));
    cluster.stop(0);
    check_all_items(&cluster);
}

#[test]
fn a_node_without_its_checksums_fetches_everything_from_healthy_peers() {
    let mut cluster = filled();
    cluster.stop(1);
    fs::remove_file(store_file(&meta(&cluster, 1), "data.sums")).unwrap();

    cluster.start_node_unawaited(1);
    check_repaired(&mut cluster, 1);
    cluster.stop(0);
    check_all_items(&cluster);
}

#[test]
fn a_flipped_bit_in_a_permission_opens_no_other_prefix() {
    let mut cluster = filled();
    let admin = cluster.admin(2);
    let key = admin.create_key("tenant", "garage");
    admin.allow_prefix(&admin.bucket_id(BUCKET), &key, &["read"], "tenant-2");
    cluster.stop(2);
    flip(&store_file(&meta(&cluster, 2), "data.mdb"), b"tenant-2");

    cluster.start_node_unawaited(2);
    check_repaired(&mut cluster, 2);
    for at in 0..3 {
        let tenant = cluster.client(at).with_key(&key);
        tenant.get("tenant-2", "sk").expect(404);
        tenant.get("tenant-3", "sk").expect(403);
    }
}

#[test]
fn nodes_that_all_lack_their_checksums_keep_their_stores_for_the_operator() {
    let mut cluster = filled();
    for error in refusals_without_checksums(&mut cluster, &[0, 1, 2]) {
        assert!(error.contains("troupe meta rebuild-checksums"), "{error}");
    }

    for at in 0..3 {
        cluster.command(at, &["meta", "rebuild-checksums", "--yes"]);
        cluster.start_node_unawaited(at);
    }
    (0..3).for_each(|at| check_repaired(&mut cluster, at));
    check_all_items(&cluster);
}

#[test]
fn two_of_three_nodes_that_lack_their_checksums_keep_their_stores() {
    refusals_without_checksums(&mut filled(), &[1, 2]);
}

#[test]
fn a_node_keeps_its_unusable_store_while_a_peer_is_down() {
    let mut cluster = filled();
    cluster.stop(2);
    let errors = refusals_without_checksums(&mut cluster, &[1]);
    let missing = format!("node {} is not connected", cluster.members[2].id);
    assert!(errors[0].contains(&missing), "{errors:?}");

    cluster.start_node_unawaited(2);
    cluster.start_node_unawaited(1);
    check_repaired(&mut cluster, 1);
    check_all_items(&cluster);
}

#[test]
fn a_node_keeps_its_unusable_store_if_its_shards_have_no_other_replica() {
    let mut cluster = Cluster::start(3);
    let lower = ["layout", "config", "--replication-factor", "1", "--yes"];
    cluster.command(0, &lower);
    cluster.apply();
    wait_until_converged(&cluster);

    let errors = refusals_without_checksums(&mut cluster, &[1]);
    assert!(errors[0].contains("without another replica"), "{errors:?}");
}

#[test]
fn a_node_keeps_its_unusable_store_if_it_may_have_acknowledged_writes_alone() {
    let mut cluster = Cluster::start_with(3, "consistency_mode = \"dangerous\"");
    wait_until_converged(&cluster);

    let errors = refusals_without_checksums(&mut cluster, &[1]);
    assert!(errors[0].contains("a single replica"), "{errors:?}");
}
