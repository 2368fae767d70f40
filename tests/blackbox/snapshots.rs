//! Tests on-disk snapshots that a node takes while it serves requests, and nodes that start from
//! such a snapshot.

use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use troupe_harness::events::Subscriber;
use troupe_harness::{Home, Node, check_error, wait_for_text, wait_until};

/// Runs `troupe meta snapshot` and returns the snapshot's path.
pub(crate) fn take(node: &Node) -> PathBuf {
    node.cli
        .run(&["meta", "snapshot"])
        .split_whitespace()
        .last()
        .unwrap()
        .into()
}

/// Replaces the store of a stopped node with a snapshot.
pub(crate) fn restore(home: &Home, snapshot: &Path) {
    let dir = home.path().join("node");
    let old = home.path().join("old");
    fs::rename(&dir, &old).unwrap();
    fs::rename(old.join(snapshot.strip_prefix(&dir).unwrap()), &dir).unwrap();
}

#[test]
fn a_snapshot_under_writes_is_what_the_node_had_at_one_moment() {
    let node = Node::dev();
    let client = node.client();
    let kept = client.write("pk", "kept", None, "value");
    let acknowledged = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    let snapshot = std::thread::scope(|scope| {
        scope.spawn(|| {
            let writer = node.client();
            while !is_over.load(Ordering::Relaxed) {
                let next = acknowledged.load(Ordering::Relaxed);
                writer
                    .put("log", &format!("{next:06}"), None, [7; 3000])
                    .expect(204);
                acknowledged.store(next + 1, Ordering::Relaxed);
            }
        });
        let before = wait_until("the writer is under way", || {
            match acknowledged.load(Ordering::Relaxed) {
                count @ 200.. => Ok(count),
                count => Err(count.to_string()),
            }
        });
        let snapshot = take(&node);
        is_over.store(true, Ordering::Relaxed);
        (before, snapshot)
    });
    let (before, snapshot) = snapshot;
    client
        .put("pk", "kept", Some(&kept.token), "newer")
        .expect(204);

    let home = node.kill();
    restore(&home, &snapshot);
    let node = Node::dev_in(home, &[]);
    let client = node.client();
    assert!(client.read("pk", "kept").holds(&[Some("value")]));
    let log = client.list(&json!({ "partitionKey": "log" }));
    assert!(log.len() >= before, "{} of {before}", log.len());
    assert!(
        log.iter()
            .enumerate()
            .all(|(at, (key, _))| *key == format!("{at:06}")),
        "there is a gap"
    );
    // The restored node works as usual, and accepts tokens from before.
    client
        .put("pk", "kept", Some(&kept.token), "again")
        .expect(204);
    assert!(client.read("pk", "kept").holds(&[Some("again")]));
}

#[test]
fn subscribers_start_over_after_a_restore_and_carry_on_after_a_crash() {
    let node = Node::dev();
    let client = node.client();
    let old = client.write("pk", "changed", None, "old");
    let snapshot = take(&node);
    let changed = client.write("pk", "changed", Some(&old.token), "new");
    let added = client.write("pk", "added", None, "new");
    let resumed = |node: &Node| {
        let page = node
            .client()
            .poll_range("pk", &json!({}))
            .expect(200)
            .json();
        json!({ "seenMarker": page["seenMarker"], "timeout": 1 })
    };
    let before = resumed(&node);
    let queries: [&[(&str, &str)]; 2] = [&[("partitions", r#"["pk"]"#)], &[]];
    let ids = queries.map(|query| {
        let mut subscriber = client.watch(query);
        subscriber.until("ready");
        subscriber.last_id.unwrap()
    });
    let reasons = |node: &Node| {
        let reasons = |(query, id): (&[(&str, &str)], &String)| {
            let mut subscriber = node
                .client()
                .watch(&[query, &[("last_event_id", id.as_str())]].concat());
            subscriber.until("ready");
            subscriber.reasons.concat()
        };
        queries
            .into_iter()
            .zip(&ids)
            .map(reasons)
            .collect::<Vec<_>>()
    };
    let node = Node::dev_in(node.kill(), &[]);
    node.client().poll_range("pk", &before).expect(304);
    assert_eq!(reasons(&node), ["", "expired"]);

    let home = node.kill();
    restore(&home, &snapshot);
    let node = Node::dev_in(home, &[]);
    let client = node.client();
    check_error(&client.poll_range("pk", &before), 400, "SeenMarkerLost");
    assert_eq!(
        client
            .poll("pk", "changed", &changed.token, "1")
            .expect(200)
            .token(),
        old.token
    );
    let poll = client.poll_request("pk", "added", &added.token, "1");
    let gone = client
        .call(poll.without("accept").with("accept", "application/json"))
        .expect(200);
    assert_eq!(gone.json(), json!([null]));
    client.poll("pk", "added", &gone.token(), "1").expect(304);

    let after = resumed(&node);
    let node = Node::dev_in(node.kill(), &[]);
    check_error(
        &node.client().poll_range("pk", &before),
        400,
        "SeenMarkerLost",
    );
    assert_eq!(reasons(&node), ["lost", "lost"]);
    assert_ne!(node.client().poll_range("pk", &after).status, 400);
}

#[test]
fn a_restore_that_undoes_only_a_subscribers_own_write_is_reported_by_that_writes_stamp() {
    let list = ("partitions", r#"["pk"]"#);
    let node = Node::dev();
    let client = node.client();
    client.write("pk", "old", None, "old");
    let mut subscriber = client.watch(&[list]);
    subscriber.until("ready");
    let id = subscriber.last_id.unwrap();
    let snapshot = take(&node);

    let batch = json!([{ "pk": "pk", "sk": "own", "v": "" }]);
    let insert = client.request("POST", None, &[("stamp", "pk")]);
    let answer = client.call(insert.with_body(batch.to_string())).expect(204);
    let stamped = format!("{id}.{}", answer.header("x-troupe-stamp").unwrap());

    let is_lost = |node: &Node, id: &str| {
        let mut subscriber = node.client().watch(&[list, ("last_event_id", id)]);
        subscriber.until("ready");
        subscriber.reasons == ["lost"]
    };
    assert!(!is_lost(&node, &stamped));

    let home = node.kill();
    restore(&home, &snapshot);
    let node = Node::dev_in(home, &[]);
    assert!(!is_lost(&node, &id));
    assert!(is_lost(&node, &stamped));

    // Regression: the stamps beyond the limit were ignored.
    let (stamp, position) = id.split_once('.').unwrap();
    let with_many_parts = format!("{stamp}{}.{stamped}", format!(".{position}").repeat(256));
    for too_long in [with_many_parts, "a".repeat(65 << 10)] {
        let client = node.client();
        let body = json!({ "partitions": ["pk"], "lastEventId": too_long });
        let watch = client.request("POST", None, &[("watch", "")]);
        check_error(
            &client.call(watch.with_body(body.to_string())),
            400,
            "InvalidRequest",
        );
    }
}

#[test]
fn a_rollback_of_another_users_write_only_expires_an_idle_watch_and_is_an_alarm() {
    let queries = [[("partitions", r#"["ann"]"#)], [("prefix", "ann")]];
    let node = Node::dev();
    node.client().write("ann", "note", None, "old");
    let mut subscribers = queries.map(|query| node.client().watch(&query));
    for subscriber in &mut subscribers {
        subscriber.until("ready");
    }
    let resume = |node: &Node, (subscriber, query): (Subscriber, [_; 1])| {
        let mut subscriber = subscriber.resume(&node.client(), &query, || {});
        subscriber.until("ready");
        (subscriber, query)
    };

    let snapshot = take(&node);
    node.client().write("bob", "note", None, "lost");
    let idle = subscribers.into_iter().zip(queries);
    let idle: Vec<_> = idle.map(|it| resume(&node, it)).collect();

    let home = node.kill();
    restore(&home, &snapshot);
    let node = Node::dev_in(home, &[]);
    for subscriber in idle {
        assert_eq!(resume(&node, subscriber).0.reasons, ["expired"]);
    }
    troupe_harness::wait_for_text("the store was rolled back", || {
        node.cli.try_run(&["alarms"]).text()
    });
}

#[test]
fn automatic_snapshots_come_by_themselves_and_the_latest_two_are_kept() {
    let home = Home::new();
    let folder = home.path().join("copies");
    fs::create_dir_all(folder.join("20200101T000000Z.partial/store")).unwrap();
    let node = Node::dev_in(
        home,
        &[
            ("TROUPE_METADATA_AUTO_SNAPSHOT_INTERVAL", "1s"),
            ("TROUPE_METADATA_SNAPSHOTS_DIR", folder.to_str().unwrap()),
        ],
    );
    let names = || -> BTreeSet<String> {
        let entries = fs::read_dir(&folder).unwrap().flatten();
        entries
            .map(|entry| entry.file_name().into_string().unwrap())
            .collect()
    };
    let whole = || {
        names()
            .into_iter()
            .filter(|name| name.ends_with("-auto"))
            .collect::<BTreeSet<_>>()
    };
    let mut seen = BTreeSet::new();
    wait_until("four snapshots were taken", || {
        seen.extend(whole());
        if seen.len() >= 4 {
            Ok(())
        } else {
            Err(format!("{seen:?}: {}", node.log()))
        }
    });
    let _home = node.stop();
    assert!((2..=3).contains(&whole().len()), "{:?}", names());
    assert!(!names().contains("20200101T000000Z.partial"));
}

#[test]
fn a_node_keeps_eight_requested_snapshots_and_refuses_more_until_one_is_removed() {
    let node = Node::dev();
    let first = take(&node);
    for day in 1..8 {
        fs::create_dir(first.with_file_name(format!("2020010{day}T000000Z"))).unwrap();
    }
    let answer = node
        .admin()
        .post("/v2/CreateMetadataSnapshot", &[], &serde_json::Value::Null);
    assert!(
        answer.json()["error"]
            .to_string()
            .contains("at most 8 requested snapshots"),
        "{answer}"
    );
    fs::remove_dir_all(first).unwrap();
    take(&node);
}

#[test]
fn automatic_snapshots_that_fail_are_an_alarm_until_one_succeeds() {
    let home = Home::new();
    let in_the_way = home.write("copies", "");
    let environment = [
        ("TROUPE_METADATA_AUTO_SNAPSHOT_INTERVAL", "1s"),
        (
            "TROUPE_METADATA_SNAPSHOTS_DIR",
            in_the_way.to_str().unwrap(),
        ),
    ];
    let node = Node::dev_in(home, &environment);
    let wait_for = |count: u8| {
        let line =
            format!("troupe_alarms{{alarm=\"snapshot_failed\",severity=\"warning\"}} {count}");
        wait_for_text(&line, || node.admin().metrics());
    };
    wait_for(1);
    fs::remove_file(&in_the_way).unwrap();
    wait_for(0);
}
