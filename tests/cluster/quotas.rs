//! Tests that quotas apply to the total usage across all nodes.

use troupe_harness::{
    BUCKET, Cluster, check_error, now_s, wait_for_status, wait_for_text, wait_until,
};

/// The most that the nodes may accept before they exchange their counts.
const ITEMS_MAX: u64 = 60;

#[test]
fn nodes_that_write_together_stop_at_the_quota_and_agree_on_what_is_held() {
    let cluster = Cluster::start(3);
    cluster.command(
        0,
        &[
            "bucket",
            "set-quotas",
            "--max-objects",
            &ITEMS_MAX.to_string(),
            BUCKET,
        ],
    );
    let objects = || {
        let info = cluster
            .admin(1)
            .get("/v2/GetBucketInfo", &[("globalAlias", BUCKET)])
            .expect(200)
            .json();
        info["objects"].as_u64().unwrap()
    };
    let mut next = 0..;
    let mut write = |at: usize| {
        let n: u32 = next.next().unwrap();
        cluster
            .client(at)
            .put(&format!("pk{n}"), "sk", None, "value")
            .settled()
    };
    // Each node refuses in the end, whichever node took the writes, and reports the usage that a
    // full count shows.
    for at in 0..3 {
        wait_until(&format!("node {at} refuses"), || {
            let answer = write(at);
            if answer.status == 204 {
                return Err(answer.to_string());
            }
            let said = check_error(&answer, 403, "QuotaExceeded");
            let held = format!("may hold {ITEMS_MAX} items and holds {},", objects());
            if said.contains(&held) {
                Ok(())
            } else {
                Err(said)
            }
        });
    }
    assert!(objects() >= ITEMS_MAX);
    let client = cluster.client(2);
    client
        .delete("pk0", "sk", Some(&client.read("pk0", "sk").token))
        .expect(204);
    cluster.command(
        0,
        &["bucket", "set-quotas", "--max-objects", "none", BUCKET],
    );
    wait_for_status("there is room again", 204, || write(0));
}

#[test]
fn what_a_bucket_holds_is_known_exactly_while_a_node_is_away() {
    let mut cluster = Cluster::start(4);
    let put = |cluster: &Cluster, n: u32| {
        wait_for_status("a write is taken", 204, || {
            cluster
                .client(0)
                .put(&format!("pk{n}"), "sk", None, "value")
        });
    };
    (0..60).for_each(|n| put(&cluster, n));
    // No node holds all shards, and none of the others can ask this one.
    cluster.kill(3);
    (60..90).for_each(|n| put(&cluster, n));
    let client = cluster.client(0);
    client
        .delete("pk0", "sk", Some(&client.read("pk0", "sk").token))
        .expect(204);
    for at in 0..3 {
        wait_until("the totals are those of a full count", || {
            let info = cluster
                .admin(at)
                .get("/v2/GetBucketInfo", &[("globalAlias", BUCKET)])
                .expect(200)
                .json();
            let reported = [&info["objects"], &info["bytes"], &info["partitions"]]
                .map(|number| number.as_u64().unwrap());
            if reported == [89, 89 * 5, 89] {
                Ok(())
            } else {
                Err(info.to_string())
            }
        });
    }
    cluster.command(1, &["bucket", "set-quotas", "--max-objects", "90", BUCKET]);
    // The node may accept some writes before it receives the quota.
    let mut held = 89;
    wait_until("the quota is held to the item", || {
        let answer = cluster
            .client(1)
            .put(&format!("more{held}"), "sk", None, "value");
        held += u32::from(answer.status == 204);
        let is_exact = answer.status == 403 && answer.text().contains(&format!("holds {held},"));
        if is_exact {
            Ok(())
        } else {
            Err(answer.to_string())
        }
    });
}

#[test]
fn a_batch_is_judged_as_a_whole_also_where_other_nodes_coordinate_its_parts() {
    let cluster = Cluster::start(4);
    cluster.command(
        0,
        &[
            "bucket",
            "set-quotas",
            "--max-objects",
            &ITEMS_MAX.to_string(),
            BUCKET,
        ],
    );
    for at in 0..4 {
        wait_until("the node knows the quota", || {
            let info = cluster
                .admin(at)
                .get("/v2/GetBucketInfo", &[("globalAlias", BUCKET)])
                .json();
            if info["quotas"]["maxObjects"] == ITEMS_MAX {
                Ok(())
            } else {
                Err(info.to_string())
            }
        });
    }
    let batch =
        (0..=ITEMS_MAX).map(|n| serde_json::json!({ "pk": n.to_string(), "sk": "sk", "v": "" }));
    let said = check_error(
        &cluster.client(0).insert_batch(&batch.collect()),
        403,
        "QuotaExceeded",
    );
    assert!(said.contains("holds 0,"), "{said}");
}

#[test]
fn a_user_is_held_to_its_quota_at_every_node_although_none_holds_all_of_its_partitions() {
    let cluster = Cluster::start(4);
    let user = |at: usize, prefix: &str| {
        cluster.client(at % 4).delegated(&serde_json::json!({
            "expires": now_s() + 3600, "bucket": BUCKET, "prefix": prefix, "read": true, "write": true, "storedBytes": 21_500,
        }))
    };
    // Plain and conditional writes of 1,071 bytes each.
    let write = |n: usize| {
        let eve = user(n, "eve/");
        let put = eve
            .request("PUT", Some(&format!("eve/{n:02}")), &[("sort_key", "s")])
            .with_body([0; 1000]);
        eve.call(if n.is_multiple_of(3) {
            put.with("if-none-match", "*")
        } else {
            put
        })
    };
    (0..20).for_each(|n| _ = write(n).expect(204));
    for at in 0..4 {
        wait_for_text("holds 21420,", || {
            user(at, "eve/")
                .put("eve/x", "s", None, [0; 30_000])
                .to_string()
        });
    }
    (20..44).for_each(|n| _ = check_error(&write(n), 403, "QuotaExceeded"));
    user(0, "ann/")
        .put("ann/x", "s", None, [0; 1000])
        .expect(204);
    user(1, "eve/")
        .delete_batch(&serde_json::json!([{ "partitionKey": "eve/00" }]))
        .expect(200);
    wait_for_status("another node sees the room", 204, || write(46));
}

#[test]
fn each_node_shows_the_idempotency_records_that_any_leader_has_recorded() {
    let cluster = Cluster::start(3);
    let client = cluster.client(0);
    let id = format!("{}-{:032x}", now_s() * 1000, 1);
    let body = serde_json::json!({ "id": id, "ops": [{ "sk": "count", "add": 1 }] });
    client
        .call(
            client
                .request("POST", Some("pk"), &[("transact", "")])
                .with_body(body.to_string()),
        )
        .expect(200);
    for at in 0..3 {
        wait_until("the outcome is shown", || {
            let info = cluster
                .admin(at)
                .get("/v2/GetBucketInfo", &[("globalAlias", BUCKET)])
                .expect(200)
                .json();
            if info["idempotencyBytes"].as_u64() >= Some(128) {
                Ok(())
            } else {
                Err(info.to_string())
            }
        });
    }
}
