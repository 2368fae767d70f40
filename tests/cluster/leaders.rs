//! Conditional writes and takes have known outcomes while their leaders restart or stall.

use crate::health::wait_until_ready;
use crate::stalled_disk::start_with_a_disk_that_stalls;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_harness::{Client, Cluster, Connection, Home, now_s, wait_for_text, wait_until};

/// Enough partitions that each node leads some.
const PARTITIONS: usize = 12;

/// Creates a job in each partition and takes it. A request is repeated only if it was certainly not
/// applied.
fn pass_jobs(client: &Client, queue: &str) {
    for partition in (0..PARTITIONS).map(|number| format!("{queue} {number}")) {
        client
            .call(
                client
                    .put_request(&partition, "job", None, "work")
                    .with("if-none-match", "*"),
            )
            .expect(204);
        let taken = client
            .call(
                client
                    .request("POST", Some(&partition), &[("take", "")])
                    .with_body("{}"),
            )
            .expect(200);
        assert_eq!(taken.json()["items"][0]["sk"], "job");
    }
}

/// Leaves an outcome at the leader of each partition.
fn count_with_ids(client: &Client) {
    for partition in (0..PARTITIONS).map(|number| format!("counter {number}")) {
        let id = format!("{}-{:024}", now_s() * 1000, rand::random::<u64>());
        let body = json!({ "id": id, "ops": [{ "sk": "n", "add": 1 }] }).to_string();
        client
            .call(
                client
                    .request("POST", Some(&partition), &[("transact", "")])
                    .with_body(body),
            )
            .expect(200);
    }
}

#[test]
fn a_rolling_restart_leaves_no_outcome_unknown_and_loses_no_job() {
    let mut cluster = Cluster::start(3);
    for restarted in 0..3 {
        (0..3).for_each(|at| wait_until_ready(&cluster, at));
        cluster.wait_until_all_are_linked();
        let is_over = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            for worker in 0..4 {
                let client = cluster.client((restarted + 1 + worker % 2) % 3);
                scope.spawn(move || {
                    // The bound ends the workers if the restart fails.
                    for _ in (0..10_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                        pass_jobs(&client, &format!("queue {worker}"));
                    }
                });
            }
            cluster.stop(restarted);
            cluster.start_node(restarted);
            is_over.store(true, Ordering::Relaxed);
        });
    }
}

#[test]
fn a_leader_zone_leads_all_transactions_and_they_go_on_when_it_is_lost() {
    let mut cluster = Cluster::start(3);
    let id = cluster.command(2, &["node", "id", "--quiet"]);
    cluster.command(0, &["layout", "assign", &id[..64], "--zone", "near"]);
    assert!(
        !cluster
            .try_command(0, &["layout", "config", "--leader-zones", "near,nowhere"])
            .is_success()
    );
    cluster.command(0, &["layout", "config", "--leader-zones", "near"]);
    cluster.apply();
    assert!(
        cluster
            .command(0, &["layout", "show"])
            .contains("Transactions are led from near.")
    );
    wait_until("only the node in that zone decides", || {
        let recorded = || [0, 1, 2].map(|at| cluster.gauge(at, "idempotency_bytes"));
        let before = recorded();
        count_with_ids(&cluster.client(0));
        let after = recorded();
        let leads = after[..2] == before[..2] && after[2] > before[2];
        if leads {
            Ok(())
        } else {
            Err(format!("outcomes grew from {before:?} to {after:?}"))
        }
    });
    cluster.stop(2);
    pass_jobs(&cluster.client(0), "queue");
    let staged = cluster.command(0, &["layout", "config", "--leader-zones", "all"]);
    assert!(staged.contains("All zones lead transactions."), "{staged}");

    let change = format!("of the shards in place of node {}", &id[..16]);
    wait_for_text(&change, || cluster.node(0).log());
}

#[test]
fn a_take_whose_connection_is_closed_while_the_disk_stalls_takes_nothing() {
    let tools = Home::new();
    let (cluster, sign) = start_with_a_disk_that_stalls(1, &tools);
    let client = cluster.client(0);
    let take = || {
        client
            .request("POST", Some("queue"), &[("take", "")])
            .with_body("{}")
    };
    let send = |request| Connection::sending(client.addr, &client.sign(request));
    let wait_for_requests = |count| {
        wait_until(&format!("{count} requests are in flight"), || match cluster
            .gauge(0, "requests_in_flight")
        {
            in_flight if in_flight == count => Ok(()),
            in_flight => Err(format!("{in_flight} are")),
        });
    };
    client.put("queue", "job", None, "work").expect(204);
    std::fs::write(&sign, "").unwrap();
    let mut stuck = send(client.put_request("queue", "later job", None, "work"));
    wait_until("the node knows of the stall", || {
        let ready = cluster.admin(0).get("/readyz", &[]);
        if ready.text().contains("disk") {
            Ok(())
        } else {
            Err(ready.to_string())
        }
    });
    let taking = send(take());
    wait_for_requests(2);
    drop(taking);
    wait_for_requests(1);
    std::fs::remove_file(sign).unwrap();
    stuck.receive().unwrap().expect(204);
    assert_eq!(
        client.call(take()).expect(200).json()["items"][0]["sk"],
        "job"
    );
}
