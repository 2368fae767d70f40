//! Nodes with wrong clocks: the order of writes does not depend on them, and the operator is warned.

use std::time::{Duration, SystemTime};
use troupe_harness::{
    BUCKET, Client, Cluster, Item, Request, Response, Signing, faketime, wait_for_status, wait_until,
};

const HOUR: Duration = Duration::from_secs(3600);

/// A client whose clock is as wrong as its node's, because signatures include the time.
struct Local {
    client: Client,
    now: fn() -> SystemTime,
}

impl Local {
    fn call(&self, request: Request) -> Response {
        let signing = Signing { time: (self.now)(), ..Signing::default() };
        self.client.exchange(&self.client.credentials.sign_as(request, &signing))
    }

    fn put(&self, sk: &str, token: Option<&str>, value: &str) -> Response {
        self.call(self.client.put_request("pk", sk, token, value))
    }

    fn get(&self, sk: &str) -> Response {
        let request = self.client.request("GET", Some("pk"), &[("sort_key", sk)]);
        self.call(request.with("accept", "application/json"))
    }

    fn read(&self, sk: &str) -> Item {
        Item::of_answer(&self.get(sk).expect(200))
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn clocks_that_are_an_hour_off_either_way_change_no_outcome() {
    let library = faketime().expect("libfaketime is installed");
    let mut cluster = Cluster::start(3);
    for (at, offset) in [(1, "+1h"), (2, "-1h")] {
        cluster.stop(at);
        let library = library.to_str().unwrap();
        let clock = [("LD_PRELOAD", library), ("FAKETIME", offset), ("DONT_FAKE_MONOTONIC", "1")];
        cluster.start_node_under(at, &clock);
    }
    let clocks: [fn() -> SystemTime; 3] =
        [SystemTime::now, || SystemTime::now() + HOUR, || SystemTime::now() - HOUR];
    let locals: Vec<Local> = (0..3).map(|at| Local { client: cluster.client(at), now: clocks[at] }).collect();
    for (at, local) in locals.iter().enumerate() {
        // A read needs more than a write: a majority of complete replicas.
        wait_until(&format!("node {at} serves"), || {
            match (local.put("served", None, "x"), local.get("served")) {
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
            let current = writer.get("replaced");
            let token = match current.status {
                200 => Some(Item::of_answer(&current).token),
                404 => None,
                _ => return Err(current.to_string()),
            };
            match writer.put("replaced", token.as_deref(), &round.to_string()) {
                put if put.status == 204 => Ok(()),
                put => Err(put.to_string()),
            }
        });
        let read = reader.read("replaced");
        assert!(read.holds(&[Some(&round.to_string())]), "round {round}: {read:?}");
    }

    // The operator's last change wins too, at any node.
    let bucket = cluster.admin(0).bucket_id(BUCKET);
    for (at, is_allowed) in [(1, false), (2, true), (2, false), (1, true), (0, false), (2, true)] {
        let admin = cluster.admin(at);
        let key = &cluster.credentials;
        if is_allowed {
            admin.allow(&bucket, key, &["write"]);
        } else {
            admin.deny(&bucket, key, &["write"]);
        }
        let expected = if is_allowed { 204 } else { 403 };
        for (reader, local) in locals.iter().enumerate() {
            wait_for_status(&format!("node {reader} follows node {at}"), expected, || {
                local.put("allowed", None, "x")
            });
        }
    }

    wait_until("the status names both clocks", || {
        let status = cluster.command(0, &["status"]);
        if status.matches("synchronise both with a time server").count() == 2 { Ok(()) } else { Err(status) }
    });
}
