//! Measures requests that a shard's leader decides: a contended counter, requests with idempotency
//! keys, and a queue with leases.
//!
//! Within a round, the rows of a table use the same partitions, and therefore the same leaders.

use crate::contestant::Run;
use crate::load::{Connection, Load, Measured, Order, Uncounted, median};
use crate::node::Node;
use crate::response::header;
use crate::workload::{Key, Operation, VALUE, Workload};
use crate::{Options, k2v};
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::Instant;
use troupe_harness::base64;

/// The names for `--only`.
pub(crate) const COUNTER: &str = "counter";
pub(crate) const IDS: &str = "ids";
pub(crate) const QUEUE: &str = "queue";

const COUNTER_CLIENTS: usize = 50;
const WORKERS: [usize; 3] = [1, 10, 100];
/// Jobs that are due for each second of a measurement. It ends early if they run out.
const JOBS_PER_SECOND: f64 = 20_000.0;
/// The most that one request enqueues or takes.
const JOBS_PER_REQUEST: usize = 1000;
/// Outlasts the benchmark.
const LEASE_SECONDS: u32 = 3600;

/// Prints the chosen tables.
pub(crate) fn print(options: &Options, node: &Node) {
    if options.includes(COUNTER) {
        print_counter(options, node);
    }
    if options.includes(IDS) {
        let rounds = alternate(options, |round, has_ids| {
            create(options, node, round, has_ids)
        });
        print_runs(
            "`create`",
            "write",
            &["without ids", "with ids"].map(str::to_owned),
            &rounds,
        );
    }
    if options.includes(QUEUE) {
        let rounds: Vec<_> = (0..options.rounds.get())
            .map(|round| queue_round(options, node, round))
            .collect();
        let rows = [0, options.claimed]
            .map(|claimed| WORKERS.map(|workers| format!("{workers}, {claimed}")));
        let rows = [&["`set`, for comparison".to_owned()], rows.as_flattened()].concat();
        print_runs(
            "take and acknowledge: workers, leased jobs",
            "job",
            &rows,
            &rounds,
        );
    }
}

/// Measures `false` and `true` in each round, and returns them in this order. They take turns to be
/// first.
fn alternate<T>(options: &Options, measure: impl Fn(usize, bool) -> T) -> Vec<Vec<T>> {
    let round = |round: usize| {
        let mut pair = vec![
            measure(round, round % 2 == 1),
            measure(round, round.is_multiple_of(2)),
        ];
        pair.rotate_left(round % 2);
        pair
    };
    (0..options.rounds.get()).map(round).collect()
}

/// Runs and measures a load. The CPU time includes the background work that continues after the
/// load.
fn timed(options: &Options, node: &Node, load: impl FnOnce() -> Measured) -> Run {
    node.server.await_quiet(options.seconds);
    let (load, cpu) = node.server.time(|| {
        let measured = load().without_failures();
        node.server.await_quiet(options.seconds);
        measured
    });
    Run { load, cpu }
}

/// Each round has a run for each row.
fn print_runs(title: &str, unit: &str, rows: &[String], rounds: &[Vec<Run>]) {
    println!(
        "| {title} | {unit}s/s | ÷ first row | p50 ms | p99 ms | µs a {unit} |\n|---|---|---|---|---|---|"
    );
    for (at, row) in rows.iter().enumerate() {
        let figure = |of: fn(&Run) -> f64| median(rounds.iter().map(|runs| of(&runs[at])));
        println!(
            "| {row} | {:.0} | {:.2} | {:.2} | {:.2} | {:.0} |",
            figure(|run| run.load.per_second),
            median(
                rounds
                    .iter()
                    .map(|runs| runs[at].load.per_second / runs[0].load.per_second)
            ),
            figure(|run| run.load.p50_ms),
            figure(|run| run.load.p99_ms),
            figure(|run| 1e6 * run.cpu.seconds() / run.load.requests as f64),
        );
    }
    println!();
}

/// One measurement of a counter.
struct Increments {
    per_second: f64,
    refused_share: f64,
    /// In ascending order.
    by_client: [usize; COUNTER_CLIENTS],
}

fn print_counter(options: &Options, node: &Node) {
    let rounds = alternate(options, |round, adds| count(options, node, round, adds));
    println!(
        "| {COUNTER_CLIENTS} clients on one counter | increments/s | ÷ first row | writes rejected \
         | fewest of a client | most of a client |\n|---|---|---|---|---|---|"
    );
    for (at, row) in ["read and `If-Match`", "`add` with ids"]
        .into_iter()
        .enumerate()
    {
        let runs = || rounds.iter().map(|runs| &runs[at]);
        println!(
            "| {row} | {:.0} | {:.1} | {:.0} % | {:.0} | {:.0} |",
            median(runs().map(|run| run.per_second)),
            median(
                rounds
                    .iter()
                    .map(|runs| runs[at].per_second / runs[0].per_second)
            ),
            median(runs().map(|run| 100.0 * run.refused_share)),
            median(runs().map(|run| run.by_client[0] as f64)),
            median(runs().map(|run| run.by_client[COUNTER_CLIENTS - 1] as f64)),
        );
    }
    println!();
}

/// Has all clients increment a counter from zero, and checks its final value.
fn count(options: &Options, node: &Node, round: usize, adds: bool) -> Increments {
    let key = Key {
        partition: format!("counter-{round}"),
        sort: "count".to_owned(),
    };
    let client = k2v::Client::new(node);
    let addition = format!(r#""ops":[{{"sk":"{}","add":1}}]"#, key.sort);
    post(
        node,
        &key.partition,
        "transact",
        &json!({ "ops": [{ "sk": key.sort, "set": base64("0") }] }),
    );
    let read = client.request(&Operation::Read(key.clone()), &[]);
    let by_client: [Cell<usize>; COUNTER_CLIENTS] = std::array::from_fn(|_| Cell::new(0));
    let load = Load {
        connections: COUNTER_CLIENTS,
        warm_up_seconds: 0.0,
        ..options.load()
    };
    node.server.await_quiet(options.seconds);
    let begun = Instant::now();
    let measured = load.drive(node.server.address, &async |connection| {
        let write = if adds {
            client.post_with_id(&key.partition, "transact", &addition)
        } else {
            let answer = connection.call(&read, 1).await?;
            let value: u64 = String::from_utf8_lossy(answer.body)
                .parse()
                .expect("a number");
            client.swap(
                &key,
                header(answer.head, "etag").expect("an ETag"),
                (value + 1).to_string().as_bytes(),
            )
        };
        match connection.call(&write, 0).await.map(drop) {
            Err(Uncounted::Refused(answer)) if !adds && answer.starts_with("HTTP/1.1 412") => {
                Ok(())
            }
            written => written.map(|()| by_client[connection.number].update(|count| count + 1)),
        }
    });
    let seconds = begun.elapsed().as_secs_f64();
    let writes = measured.without_failures().requests;
    let mut by_client = by_client.map(Cell::into_inner);
    by_client.sort_unstable();
    let sum: usize = by_client.iter().sum();
    let stored = node.client().read(&key.partition, &key.sort);
    assert!(
        stored.holds(&[Some(&sum.to_string())]),
        "{sum} increments have left {stored:?}"
    );
    Increments {
        per_second: sum as f64 / seconds,
        refused_share: 1.0 - sum as f64 / writes as f64,
        by_client,
    }
}

/// The load of the workload `create`.
fn create(options: &Options, node: &Node, round: usize, has_ids: bool) -> Run {
    let load = options.load();
    let client = k2v::Client::new(node);
    let request = |n: usize| {
        let sort = format!("{round}-{}-{n}", u8::from(has_ids));
        let key = Key {
            partition: format!("ids-{}", n % options.partitions),
            sort,
        };
        if has_ids {
            client.create_with_id(&key)
        } else {
            client.request(&Operation::Create(key), &VALUE)
        }
    };
    let count =
        Workload::Create.request_count(load.warm_up_seconds + load.seconds, options.partitions);
    let requests: Vec<_> = (0..count).map(request).collect();
    timed(options, node, || {
        load.try_run(node.server.address, &requests, Order::Once)
    })
}

/// The load of the workload `set`.
fn set(options: &Options, node: &Node, round: usize) -> Run {
    let load = options.load();
    let client = k2v::Client::new(node);
    let request = |n: usize| {
        let key = Key {
            partition: format!("set-{}", n % options.partitions),
            sort: format!("{round}-{n}"),
        };
        client.request(&Operation::Set(key), &VALUE)
    };
    let count =
        Workload::Set.request_count(load.warm_up_seconds + load.seconds, options.partitions);
    let requests: Vec<_> = (0..count).map(request).collect();
    timed(options, node, || {
        load.try_run(node.server.address, &requests, Order::Once)
    })
}

/// Measures `set`, then each number of workers on a new queue, and again after many of its jobs
/// were claimed.
fn queue_round(options: &Options, node: &Node, round: usize) -> Vec<Run> {
    let queue = format!("jobs-{round}");
    let load = options.load();
    let mut missing = (JOBS_PER_SECOND * (load.warm_up_seconds + load.seconds)).ceil() as usize;
    let mut runs = vec![set(options, node, round)];
    for claimed in [0, options.claimed] {
        enqueue(node, &queue, claimed);
        claim(node, &queue, claimed);
        for connections in WORKERS {
            enqueue(node, &queue, missing);
            let client = k2v::Client::new(node);
            let run = timed(options, node, || {
                Load {
                    connections,
                    ..load
                }
                .drive(node.server.address, &async |connection| {
                    work(connection, &client, &queue).await
                })
            });
            missing = run.load.requests;
            runs.push(run);
        }
    }
    runs
}

/// Leases one job and acknowledges it, both with ids.
async fn work(
    connection: &mut Connection,
    client: &k2v::Client,
    queue: &str,
) -> Result<(), Uncounted> {
    let take = client.post_with_id(queue, "take", &format!(r#""lease":{LEASE_SECONDS}"#));
    let page: Value = serde_json::from_slice(connection.call(&take, 0).await?.body).expect("JSON");
    let sk = &page["items"].get(0).ok_or(Uncounted::Finished)?["sk"];
    let delete = client.post_with_id(
        queue,
        "transact",
        &format!(r#""ops":[{{"sk":{sk},"delete":true}}]"#),
    );
    let answer: Value =
        serde_json::from_slice(connection.call(&delete, 0).await?.body).expect("JSON");
    assert_eq!(
        answer["results"][0]["existed"], true,
        "another worker has acknowledged {sk}"
    );
    Ok(())
}

fn enqueue(node: &Node, queue: &str, jobs: usize) {
    let job =
        |_| json!({ "sk": format!("{:016x}", rand::random::<u64>()), "enqueue": base64(VALUE) });
    for first in (0..jobs).step_by(JOBS_PER_REQUEST) {
        let ops: Vec<Value> = (first..jobs).take(JOBS_PER_REQUEST).map(job).collect();
        post(node, queue, "transact", &json!({ "ops": ops }));
    }
}

/// Leases jobs that are never acknowledged.
fn claim(node: &Node, queue: &str, mut jobs: usize) {
    while jobs > 0 {
        let take =
            json!({ "lease": LEASE_SECONDS, "limit": jobs.min(JOBS_PER_REQUEST), "wait": 10 });
        let taken = post(node, queue, "take", &take)["items"]
            .as_array()
            .map_or(0, Vec::len);
        assert!(taken > 0, "{jobs} jobs are missing");
        jobs -= taken;
    }
}

/// A single call, outside of a measurement.
fn post(node: &Node, partition: &str, name: &str, body: &Value) -> Value {
    let client = node.client();
    client
        .call(
            client
                .request("POST", Some(partition), &[(name, "")])
                .with_body(body.to_string()),
        )
        .expect(200)
        .json()
}
