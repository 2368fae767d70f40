//! Nodes with wrong clocks: clients do not notice them, and the operator is warned.

use serde_json::json;
use troupe_harness::{
    BUCKET, Client, Cluster, Item, Response, faketime, now_s, wait_for_status, wait_until,
};

fn get(client: &Client, sk: &str) -> Response {
    client.get_accepting("pk", sk, "application/json")
}

/// Adds 1 to a counter, with an id of the right time.
fn count(client: &Client, id: &str) -> Response {
    let body = json!({ "id": id, "ops": [{ "sk": "n", "add": 1 }] });
    client.call(
        client
            .request("POST", Some("pk"), &[("transact", "")])
            .with_body(body.to_string()),
    )
}

#[test]
#[ignore = "needs libfaketime"]
fn clocks_that_are_an_hour_off_either_way_change_no_outcome() {
    let library = faketime().expect("libfaketime is installed");
    let mut cluster = Cluster::start(3);
    for (at, offset) in [(1, "+1h"), (2, "-1h")] {
        cluster.stop(at);
        let library = library.to_str().unwrap();
        let clock = [
            ("LD_PRELOAD", library),
            ("FAKETIME", offset),
            ("DONT_FAKE_MONOTONIC", "1"),
        ];
        cluster.start_node_under(at, &clock);
    }
    // The clients' clocks are right, and every node judges their signatures by the cluster's time.
    let locals: Vec<Client> = (0..3).map(|at| cluster.client(at)).collect();
    for (at, local) in locals.iter().enumerate() {
        // A read needs more than a write: a majority of complete replicas.
        wait_until(&format!("node {at} serves"), || {
            match (local.put("pk", "served", None, "x"), get(local, "served")) {
                (put, get) if (put.status, get.status) == (204, 200) => Ok(()),
                (put, get) => Err(format!("{put}, {get}")),
            }
        });
    }

    // The last write with a fresh token wins, whatever its node's clock shows.
    for round in 0..30 {
        let writer = &locals[round % 3];
        let reader = &locals[(round + 1) % 3];
        // A node that has just started may report an unknown outcome. Then the item is read again.
        wait_until("the value is replaced", || {
            let current = get(writer, "replaced");
            let token = match current.status {
                200 => Some(Item::of_answer(&current).token),
                404 => None,
                _ => return Err(current.to_string()),
            };
            match writer.put("pk", "replaced", token.as_deref(), round.to_string()) {
                put if put.status == 204 => Ok(()),
                put => Err(put.to_string()),
            }
        });
        let read = Item::of_answer(&get(reader, "replaced").expect(200));
        assert!(
            read.holds(&[Some(&round.to_string())]),
            "round {round}: {read:?}"
        );
    }

    // Each node accepts the same id, and tells clients the time for their next one.
    let id = format!("{}-{:024}", now_s() * 1000, 1);
    for local in &locals {
        wait_for_status("the request is decided", 200, || count(local, &id));
        let before = now_s();
        let answer = count(local, &id).expect(200);
        assert_eq!(answer.json()["results"][0]["sum"], 1);
        let date = jiff::fmt::rfc2822::parse(answer.header("date").unwrap())
            .unwrap()
            .timestamp()
            .as_second();
        assert!(
            (before - 60..now_s() + 60).contains(&date.unsigned_abs()),
            "{answer}"
        );
    }

    // The operator's last change wins too, at any node.
    let bucket = cluster.admin(0).bucket_id(BUCKET);
    for (at, is_allowed) in [
        (1, false),
        (2, true),
        (2, false),
        (1, true),
        (0, false),
        (2, true),
    ] {
        let admin = cluster.admin(at);
        let key = &cluster.credentials;
        if is_allowed {
            admin.allow(&bucket, key, &["write"]);
        } else {
            admin.deny(&bucket, key, &["write"]);
        }
        let expected = if is_allowed { 204 } else { 403 };
        for (reader, local) in locals.iter().enumerate() {
            wait_for_status(
                &format!("node {reader} follows node {at}"),
                expected,
                || local.put("pk", "allowed", None, "x"),
            );
        }
    }

    wait_until("the status names both clocks", || {
        let status = cluster.command(0, &["status"]);
        if status
            .matches("synchronise both with a time server")
            .count()
            == 2
        {
            Ok(())
        } else {
            Err(status)
        }
    });
}
