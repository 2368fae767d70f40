//! Tests a machine that was paused, so that both its wall clock and its monotonic clock stopped. To
//! the paused node, this looks as if both clocks of its peer had jumped forward, which is what the
//! test simulates.

use crate::stalled_disk::shared_library;
use std::fs::File;
use troupe_harness::{
    Client, Cluster, Connection, Home, Request, now_s, wait_for_status, wait_until,
};

/// Too short to close a link, which would fail a call by itself.
const PAUSE_S: u64 = 3;
const TTL_S: u64 = 600;

fn put_with_ttl(client: &Client, sk: &str) -> Request {
    let query = [("sort_key", sk), ("ttl", &TTL_S.to_string())];
    client.request("PUT", Some("pk"), &query).with_body("v")
}

/// Waits until a time to live begins about `ahead_s` after the node's own clock.
fn wait_until_dated_ahead(client: &Client, ahead_s: u64) {
    let mut probes = 0..;
    wait_until("the node knows of the pause", || {
        let sk = format!("probe {ahead_s} {}", probes.next().unwrap());
        client.call(put_with_ttl(client, &sk)).with_status(204)?;
        let earliest_s = now_s() + TTL_S + ahead_s - 1;

        let read = client.get("pk", &sk).with_status(200)?;
        let expires_s: f64 = read.header("x-troupe-expires").unwrap().parse().unwrap();
        (expires_s >= earliest_s as f64)
            .then_some(())
            .ok_or_else(|| read.to_string())
    });
}

#[test]
fn a_write_that_is_in_progress_when_a_pause_is_revealed_gets_503() {
    let tools = Home::new();
    let library = shared_library(&tools, include_str!("paused_machine.c"));
    let sign = tools.path().join("ahead");
    let ahead_by = File::create(&sign).unwrap();

    let mut cluster = Cluster::start(2);
    cluster.stop(1);
    let environment = [
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("AHEAD_BY", sign.to_str().unwrap()),
    ];
    cluster.start_node_under(1, &environment);
    let client = cluster.client(0);
    let write = || client.call(put_with_ttl(&client, "sk"));
    wait_for_status("the node has heard its peer", 204, write);

    // On a busy machine the write can fail for another reason. Then it takes another pause.
    let mut ahead_s = 0;
    let refusal = wait_until("a write fails because of a pause", || {
        cluster.wait_for_gauge(0, "requests_in_flight", 0);
        let request = client.sign(put_with_ttl(&client, "sk"));
        let mut connection = Connection::open_at(cluster.k2v_addrs()[0]).unwrap();
        connection.send(&request.head()).unwrap();
        cluster.wait_for_gauge(0, "requests_in_flight", 1);

        ahead_s += PAUSE_S;
        ahead_by.set_len(ahead_s).unwrap();
        wait_until_dated_ahead(&client, ahead_s);

        let answer = connection
            .send(&request.body)
            .and_then(|()| connection.receive());
        let answer = answer.map_err(|error| error.to_string())?;
        assert_ne!(answer.status, 204, "it began before the pause was revealed");
        if answer.text().contains("this node was paused") {
            Ok(answer)
        } else {
            Err(answer.to_string())
        }
    });
    refusal.expect(503);
    wait_for_status("the write is sent again", 204, write);
}
