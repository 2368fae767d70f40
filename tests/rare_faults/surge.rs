//! Clients overload a cluster, time out, and retry. The cluster must recover once the surge ends.

use serde_json::{Value, json};
use std::time::{Duration, Instant};
use troupe_harness::{Client, Cluster, Connection, base64, unique, wait_within};

const SURGE: Duration = Duration::from_secs(8);
const SURGE_CLIENTS: usize = 300;
const BATCH_ITEMS: usize = 200;

/// How long a client of the surge waits before it hangs up and sends the next batch.
const TIME_LIMIT: Duration = Duration::from_millis(500);

/// Whether a batch over many shards was acknowledged in time.
fn send_batch(client: &Client) -> bool {
    let sk = unique("surge");
    let item = |at| json!({ "pk": format!("pk-{at}"), "sk": sk, "v": base64("value") });
    let body = (0..BATCH_ITEMS).map(item).collect::<Value>().to_string();
    let request = client.sign(client.request("POST", None, &[]).with_body(body));
    let answer = Connection::open(client.addr).and_then(|mut connection| {
        connection.set_timeout(TIME_LIMIT)?;
        connection.call(&request)
    });
    answer.is_ok_and(|answer| {
        assert!([204, 503].contains(&answer.status), "{answer}");
        answer.status == 204
    })
}

/// Writes through all nodes in turn for a second. Returns the acknowledged partitions, and the
/// number of failures.
fn write_for_a_second(cluster: &Cluster) -> (Vec<String>, usize) {
    let clients = [0, 1, 2].map(|at| cluster.client(at));
    let began = Instant::now();
    let mut acknowledged = Vec::new();
    let mut failed = 0;
    for client in clients
        .iter()
        .cycle()
        .take_while(|_| began.elapsed().as_secs() < 1)
    {
        let pk = unique("steady");
        match client.put(&pk, "sk", None, "value").status {
            204 => acknowledged.push(pk),
            _ => failed += 1,
        }
    }
    (acknowledged, failed)
}

#[test]
fn goodput_returns_after_a_surge_of_clients_that_give_up_and_retry() {
    let cluster = Cluster::start(3);
    let before = (0..3)
        .map(|_| write_for_a_second(&cluster).0.len())
        .sum::<usize>()
        / 3;
    let end = Instant::now() + SURGE;
    let surge = |at| {
        let client = cluster.client(at % 3);
        let batches =
            std::iter::from_fn(move || (Instant::now() < end).then(|| send_batch(&client)));
        std::thread::spawn(|| batches.collect::<Vec<bool>>())
    };
    let clients: Vec<_> = (0..SURGE_CLIENTS).map(surge).collect();
    let mut written = Vec::new();
    while Instant::now() < end {
        written.extend(write_for_a_second(&cluster).0);
    }
    let batches: Vec<bool> = clients
        .into_iter()
        .flat_map(|client| client.join().unwrap())
        .collect();
    let failed = batches
        .iter()
        .filter(|is_acknowledged| !**is_acknowledged)
        .count();
    println!(
        "surge: {failed} of {} batches failed; {before} writes/s before it",
        batches.len()
    );
    assert!(
        failed > 0,
        "the surge did not overload this machine: raise `SURGE_CLIENTS`"
    );

    wait_within(
        Duration::from_secs(60),
        "no write fails, and half of the goodput is back",
        || {
            let since = end.elapsed();
            let (acknowledged, failed) = write_for_a_second(&cluster);
            let rate = acknowledged.len();
            println!("surge: {since:.1?} after it, {rate} writes/s and {failed} failures");
            written.extend(acknowledged);
            if failed == 0 && rate * 2 >= before {
                Ok(())
            } else {
                Err(format!("{rate} writes/s"))
            }
        },
    );
    let client = cluster.client(0);
    assert!(
        written
            .iter()
            .all(|pk| client.read(pk, "sk").holds(&[Some("value")]))
    );
}
