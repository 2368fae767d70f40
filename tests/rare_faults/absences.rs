//! Tests nodes that are down for longer than all timeouts of links, membership and access keys.

use crate::writers;
use serde_json::Value;
use std::time::{Duration, Instant};
use troupe_harness::load::Load;
use troupe_harness::memory::anonymous_kib;
use troupe_harness::{BUCKET, Client, Cluster, rounds, wait_for_status, wait_within};

fn absence() -> Duration {
    Duration::from_secs(rounds("ABSENCE_SECONDS", 130) as u64)
}

fn keep_writing(load: &Load, since: Instant) {
    while since.elapsed() < absence() {
        writers::wait_for_progress(load);
    }
}

/// Three nodes that collect tombstones soon, each with the item `old`.
fn cluster() -> Cluster {
    let cluster = Cluster::start_under(3, "", &[("TROUPE_TOMBSTONE_DELAY_SECONDS", "1")]);
    // A tombstone stays until the shard clock covers what it deleted, which may need the node that
    // wrote that.
    cluster
        .client(0)
        .put("old", "sk", None, "value")
        .expect(204);
    (0..3).for_each(|at| cluster.wait_for_gauge(at, "items", 1));
    cluster
}

fn delete_and_collect(client: &Client) {
    let token = wait_for_status("the item is read", 200, || client.get("old", "sk")).token();
    wait_for_status("the item is deleted", 204, || {
        client.delete("old", "sk", Some(&token))
    });
    wait_within(Duration::from_mins(3), "the tombstone is collected", || {
        std::thread::sleep(Duration::from_secs(1));
        client.get("old", "sk").with_status(404)
    });
}

fn new_key(cluster: &Cluster, at: usize) -> Client {
    let admin = cluster.admin(0);
    let key = admin.create_key("another", "garage");
    admin.allow(&admin.bucket_id(BUCKET), &key, &["read", "write"]);
    let client = cluster.client(at).with_key(&key);
    wait_for_status("the key is known", 404, || client.get("absent", "sk"));
    client
}

#[test]
fn two_nodes_serve_collect_restart_and_replace_a_third_that_never_returns() {
    let mut cluster = cluster();
    let load = writers::start(&cluster, &[0, 1], 1);
    writers::wait_for_progress(&load);
    cluster.kill(2);
    let died = Instant::now();
    let pid = cluster.node(0).pid();
    let files = || {
        std::fs::read_dir(format!("/proc/{pid}/fd"))
            .unwrap()
            .count()
    };
    let before = (files(), anonymous_kib(pid));
    delete_and_collect(&cluster.client(0));
    keep_writing(&load, died);
    let after = (files(), anonymous_kib(pid));
    assert!(
        after.0 <= before.0 + 8 && after.1 <= before.1 + (32 << 10),
        "files, KiB: {before:?}, {after:?}"
    );

    (0..2).for_each(|at| cluster.kill(at));
    (0..2).for_each(|at| cluster.start_node_unawaited(at));
    writers::wait_for_progress(&load);
    new_key(&cluster, 1);
    let new = cluster.add_node();
    cluster.command(
        0,
        &[
            "layout",
            "replace",
            &cluster.members[2].id,
            &cluster.members[new].id,
            "--yes",
        ],
    );
    cluster.kill(1);
    writers::check(&cluster, &[0, new], load);
    cluster.client(new).get("old", "sk").expect(404);
}

/// The requests wait in the node's sockets, so it reads them before any message of its peers.
#[test]
fn a_node_that_wakes_after_minutes_acts_on_no_deleted_key_item_or_etag() {
    let mut cluster = cluster();
    let sleeper = cluster.client(2);
    let revoked = new_key(&cluster, 2);
    let awake = cluster.client(0);
    // With so many shards, the node leads some.
    let locks: Vec<String> = (0..16).map(|at| format!("lock-{at}")).collect();
    let create = |lock: &String| {
        sleeper
            .call(
                sleeper
                    .put_request(lock, "sk", None, "free")
                    .with("if-none-match", "*"),
            )
            .expect(204);
        sleeper.get(lock, "sk").etag()
    };
    let etags: Vec<String> = locks.iter().map(create).collect();
    let take = |client: &Client, at: usize, owner: &str| {
        client
            .put_request(&locks[at], "sk", None, owner)
            .with("if-match", &etags[at])
    };
    let loads = [
        writers::start(&cluster, &[0, 1], 1),
        writers::start(&cluster, &[2], 2),
    ];
    writers::wait_for_progress(&loads[1]);

    cluster.signal(2, "STOP");
    let stopped = Instant::now();
    delete_and_collect(&awake);
    cluster
        .admin(0)
        .post(
            "/v2/DeleteKey",
            &[("id", &revoked.credentials.key_id)],
            &Value::Null,
        )
        .expect(200);
    (0..locks.len()).for_each(|at| _ = awake.call(take(&awake, at, "awake")).expect(204));
    keep_writing(&loads[0], stopped);
    let mut waiting = vec![
        (
            revoked.begin(revoked.put_request("absent", "sk", None, "value")),
            403,
        ),
        (
            sleeper.begin(sleeper.request("GET", Some("old"), &[("sort_key", "sk")])),
            404,
        ),
    ];
    waiting.extend((0..locks.len()).map(|at| (sleeper.begin(take(&sleeper, at, "sleeper")), 412)));
    cluster.signal(2, "CONT");

    for (mut connection, refusal) in waiting {
        let answer = connection.receive().unwrap();
        assert!(
            [refusal, 503].contains(&answer.status),
            "instead of {refusal}: {answer}"
        );
    }
    writers::wait_for_progress(&loads[1]);
    // Now every quorum needs the node that slept.
    cluster.kill(1);
    loads
        .into_iter()
        .for_each(|load| writers::check(&cluster, &[0, 2], load));
    revoked.get("absent", "sk").expect(403);
    sleeper.get("absent", "sk").expect(404);
    sleeper.get("old", "sk").expect(404);
    assert!(
        locks
            .iter()
            .all(|lock| sleeper.read(lock, "sk").holds(&[Some("awake")]))
    );
}

#[test]
fn a_cluster_whose_majority_hung_for_minutes_serves_again_without_an_operator() {
    let cluster = Cluster::start(3);
    let load = writers::start(&cluster, &[0, 1, 2], 1);
    writers::wait_for_progress(&load);
    (1..3).for_each(|at| cluster.signal(at, "STOP"));
    std::thread::sleep(absence());
    cluster.client(0).put("pk", "sk", None, "value").expect(503);
    (1..3).for_each(|at| cluster.signal(at, "CONT"));
    cluster.wait_until_all_are_linked();
    writers::check(&cluster, &[0, 1, 2], load);
    new_key(&cluster, 2);
}
