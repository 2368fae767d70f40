//! Measures how one user of an access key is affected by another user's attack, compared with a
//! legitimate load on the same number of connections.

mod attack;
mod crowd;

pub(crate) use attack::Attack;

use crate::{Options, node};
use clap::ValueEnum;
use crowd::Crowd;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::BufRead;
use std::net::Shutdown;
use std::time::{Duration, Instant};
use std::{io, thread};
use troupe_harness::{Client, Connection, Home, Request, now_s, unique};

/// The name for `--only`.
pub(crate) const NAME: &str = "users";

/// The partition of the user that is measured, the victim.
const NOTES: &str = "u/ann/notes";
/// Between two of its requests.
const PAUSE: Duration = Duration::from_millis(1);

/// How often each status or other outcome occurred.
type Results = BTreeMap<String, usize>;

/// What the victim has seen.
struct Experience {
    /// In ascending order, with those of failed requests.
    latencies: Vec<Duration>,
    failures: Results,
}

/// Prints a row for each attack. Each has new nodes.
pub(crate) fn print(options: &Options) {
    println!(
        "| attack | connections | victim's requests | failed | p50 ms | p99 ms | slowest ms | honest p99 ms \
         | p99 ÷ honest | answers to the attacker |\n|---|---|---|---|---|---|---|---|---|---|"
    );
    for attack in options
        .attacks
        .as_deref()
        .unwrap_or(Attack::value_variants())
    {
        let node = match options.cluster {
            Some(nodes) => node::start_cluster(&options.binary, nodes.get()),
            None => node::start(Home::for_build(&options.binary)),
        };
        let victim = user(&node.client(), "u/ann/", None);
        let load = options.span();
        victim.put(NOTES, "first", None, "note").expect(204);
        let measure = || {
            thread::sleep(Duration::from_secs_f64(load.warm_up_seconds));
            experience(&victim, Duration::from_secs_f64(load.seconds))
        };
        let hostile = attack.prepare(&node, options.attack_percent);
        node.server.await_quiet(options.seconds);
        let (honest, _) = Crowd::honest_like(&hostile, &node.client()).beside(victim.addr, measure);
        attack.lead_in(&node, options.attack_percent);
        let (attacked, answers) = hostile.beside(victim.addr, measure);
        let [p50, p99, slowest] = [50, 99, 100].map(|rank| attacked.ms(rank));
        let honest_p99 = honest.ms(99);
        let remark = match honest.failures.is_empty() {
            true => String::new(),
            false => format!(" (failed: {})", listed(&honest.failures)),
        };
        println!(
            "| {} | {} | {} | {} | {p50:.2} | {p99:.2} | {slowest:.0} | {honest_p99:.2}{remark} | {:.2} | {} |",
            attack
                .to_possible_value()
                .expect("none is skipped")
                .get_name(),
            hostile.connections(),
            attacked.latencies.len(),
            listed(&attacked.failures),
            p99 / honest_p99,
            listed(&answers),
        );
    }
    println!();
}

/// Temporary credentials for a prefix. They have no limit on their rates.
fn user(key: &Client, prefix: &str, stored_bytes: Option<usize>) -> Client {
    let mut policy = json!({"expires": now_s() + 3600, "bucket": key.bucket, "prefix": prefix, "read": true, "write": true});
    if let Some(bytes) = stored_bytes {
        policy["storedBytes"] = bytes.into();
    }
    key.delegated(&policy)
}

/// A watch of everything under a prefix.
fn watch(user: &Client, prefix: &str) -> Request {
    user.request("GET", None, &[("prefix", prefix), ("watch", "")])
}

/// The first items of a partition.
fn listing(user: &Client, partition: &str) -> Request {
    user.request("SEARCH", None, &[])
        .with_body(json!([{"partitionKey": partition, "limit": 10}]).to_string())
}

/// Reads, writes with and without a condition, lists and reads the index, one after the other. A
/// watch is open meanwhile.
fn experience(victim: &Client, span: Duration) -> Experience {
    let watching = victim.begin(watch(victim, "u/ann/")).into_reader();
    let socket = watching
        .get_ref()
        .try_clone()
        .expect("a descriptor is free");
    let watcher = thread::spawn(move || {
        let mut lines = watching.lines().map_while(Result::ok);
        let refusal = lines.next().filter(|status| !status.contains(" 200"));
        // Every stream begins with a reset.
        let mut resets = 0;
        refusal.or_else(|| {
            lines.find(|line| {
                resets += usize::from(line == "event: reset");
                resets > 1 || line == "event: error"
            })
        })
    });
    let end = Instant::now() + span;
    let mut latencies = Vec::new();
    let mut failures = Results::new();
    let mut connection = None;
    while latencies.is_empty() || Instant::now() < end {
        let put = || victim.put_request(NOTES, &unique("note"), None, "note");
        let get = victim.request("GET", Some(NOTES), &[("sort_key", "first")]);
        let index = victim.request("GET", None, &[]);
        for request in [
            get,
            put(),
            put().with("if-none-match", "*"),
            listing(victim, NOTES),
            index,
        ] {
            let request = victim.sign(request);
            let began = Instant::now();
            let status = call(victim, &mut connection, &request);
            latencies.push(began.elapsed());
            if !matches!(status, Ok(200 | 204)) {
                let failure = status.map_or_else(
                    |error| error.kind().to_string(),
                    |status| status.to_string(),
                );
                *failures.entry(failure).or_default() += 1;
            }
            thread::sleep(PAUSE);
        }
    }
    let closed = watcher.is_finished().then(|| "closed".to_owned());
    let _ = socket.shutdown(Shutdown::Both);
    failures.extend(
        watcher
            .join()
            .expect("it only reads")
            .or(closed)
            .map(|why| (format!("watch ({why})"), 1)),
    );
    latencies.sort_unstable();
    Experience {
        latencies,
        failures,
    }
}

/// Unlike the harness, it does not repeat a request whose connection broke.
fn call(victim: &Client, kept: &mut Option<Connection>, request: &Request) -> io::Result<u16> {
    let mut connection = kept
        .take()
        .map_or_else(|| Connection::open_at(victim.addr), Ok)?;
    let response = connection.call(request)?;
    *kept = (!response.is_closing()).then_some(connection);
    Ok(response.status)
}

impl Experience {
    fn ms(&self, percentile: usize) -> f64 {
        self.latencies[(self.latencies.len() * percentile).div_ceil(100) - 1].as_secs_f64() * 1000.0
    }
}

fn listed(results: &Results) -> String {
    let counts: Vec<_> = results
        .iter()
        .map(|(result, count)| format!("{count} × {result}"))
        .collect();
    if counts.is_empty() {
        "0".to_owned()
    } else {
        counts.join(", ")
    }
}
