//! Measures, on three nodes at distant sites, the round trips that each call takes and the bytes
//! that an idle cluster sends.
//!
//! Each node has a network namespace, and the network switch of the torture suite delays the
//! packets between them. Each client is next to its node. Every call is made at each site on the
//! same partition, so one of the sites has the partition's leader.

use crate::{Options, etcd, garage};
use serde_json::{Value, json};
use std::io::BufRead;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use troupe_harness::network::{self, Network, Sites};
use troupe_harness::{
    BUCKET, Client, Connection, Process, Request, Response, base64, unconfigured, unique,
    wait_for_status, wait_until,
};

const SITES: usize = 3;
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// How long a poll gets to subscribe before the write begins.
const SUBSCRIBING: Duration = Duration::from_millis(600);

const PEER_PORT: u16 = 3901;
const CLIENT_PORT: u16 = 3904;
const VALUE: [u8; 256] = [b'v'; 256];

/// The items of the partition `range`, and the partitions with one item each.
const RANGE_ITEMS: usize = 100;
const PARTITIONS: usize = 20;

#[derive(Clone, Copy)]
enum Call {
    Insert,
    Read,
    Range,
    Index,
    ReadBatch,
    PollItem,
    PollRange,
    Set,
    Take,
    Count,
}

const ROWS: [(Call, &str); 10] = [
    (Call::Insert, "insert"),
    (Call::Read, "read"),
    (Call::Range, "range of 100 items"),
    (Call::Index, "index"),
    (Call::ReadBatch, "ReadBatch over 20 partitions"),
    (
        Call::PollItem,
        "PollItem wakes, from the start of a write at another site",
    ),
    (Call::PollRange, "PollRange wakes, likewise"),
    (Call::Set, "`set`"),
    (Call::Take, "take with a lease"),
    (Call::Count, "`incr` beside one at each other site"),
];

impl Call {
    /// Each site, with another that writes for its polls. A poll may hear sooner of one writer than
    /// of the other, so both are tried.
    fn site_pairs(self) -> impl Iterator<Item = (usize, usize)> {
        let is_poll = matches!(self, Call::PollItem | Call::PollRange);
        let writers = if is_poll { SITES - 1 } else { 1 };
        (0..SITES)
            .flat_map(move |site| (1..=writers).map(move |step| (site, (site + step) % SITES)))
    }
}

/// Makes a call at the first site, and returns its duration. `None` if the server has no such call.
type Timer<'t> = &'t dyn Fn(Call, usize, usize) -> Option<Duration>;

/// Measures one server after the other, and prints the table.
pub(crate) fn print(options: &Options, folder: &Path) {
    if let Some(why) = network::obstacle() {
        return println!("skipped: sites: {why}\n");
    }
    network::sweep();
    let network = Network::new(SITES, 0, Sites::evenly_apart(ROUND_TRIP));
    let mut columns = vec![(
        "Troupe",
        measure_k2v(options, &network, &options.binary, &folder.join("troupe")),
    )];
    if options.has_others {
        if garage::is_installed() {
            let cells = measure_k2v(
                options,
                &network,
                garage::BINARY.as_ref(),
                &folder.join("garage-sites"),
            );
            columns.push(("Garage", cells));
        }
        if etcd::BINARY.provide() {
            columns.push((
                "etcd",
                measure_etcd(options, &network, &folder.join("etcd-sites")),
            ));
        }
    }
    let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    println!(
        "| round trips of {ROUND_TRIP:?}, at the best and the worst site | {} |",
        names.join(" | ")
    );
    println!("|---|{}", "---|".repeat(names.len()));
    let titles = ROWS
        .iter()
        .map(|(_, title)| *title)
        .chain(["idle: MB an hour between all sites"]);
    for (row, title) in titles.enumerate() {
        let cells: Vec<&str> = columns
            .iter()
            .map(|(_, cells)| cells[row].as_str())
            .collect();
        println!("| {title} | {} |", cells.join(" | "));
    }
    println!();
}

/// The cells of one server. A site's figure is the least of its rounds, since a busy machine only
/// ever adds time.
fn column(options: &Options, network: &Network, timer: Timer<'_>) -> Vec<String> {
    let cell = |call: Call| {
        let least = |(site, far)| {
            (0..options.rounds.get())
                .map(|_| timer(call, site, far))
                .min()
                .flatten()
        };
        let times: Vec<Duration> = call.site_pairs().map(least).collect::<Option<_>>()?;
        let [best, worst] = [times.iter().min()?, times.iter().max()?]
            .map(|time| format!("{:.1}", time.div_duration_f64(ROUND_TRIP)));
        Some(if best == worst {
            best
        } else {
            format!("{best} to {worst}")
        })
    };
    let mut cells: Vec<String> = ROWS
        .iter()
        .map(|(call, _)| cell(*call).unwrap_or_default())
        .collect();
    std::thread::sleep(options.rest());
    let before = network.bytes_between_nodes();
    std::thread::sleep(Duration::from_secs_f64(options.idle_seconds));
    let bytes_per_s = (network.bytes_between_nodes() - before) as f64 / options.idle_seconds;
    cells.push(format!("{:.1}", bytes_per_s * 3600.0 / 1e6));
    cells
}

/// Each site's address for clients, and that for peers.
fn addresses(network: &Network) -> Vec<(SocketAddr, SocketAddr)> {
    (0..SITES)
        .map(|site| {
            (
                network.address(site, CLIENT_PORT),
                network.address(site, PEER_PORT),
            )
        })
        .collect()
}

/// A command that runs at a site, and ends with this process.
fn at_site(network: &Network, site: usize, binary: &Path) -> Command {
    let mut command = unconfigured("ip".as_ref());
    command
        .args([
            "netns",
            "exec",
            &network.namespace(site),
            "setpriv",
            "--pdeathsig",
            "KILL",
        ])
        .arg(binary);
    command.stdout(Stdio::null());
    command
}

fn timed<T>(work: impl FnOnce() -> T) -> Duration {
    let begun = Instant::now();
    work();
    begun.elapsed()
}

/// The time from the start of `write` until `wait` returns.
fn woken_after(write: impl FnOnce() + Send, wait: impl FnOnce()) -> Duration {
    std::thread::sleep(SUBSCRIBING);
    std::thread::scope(|scope| {
        timed(|| {
            scope.spawn(write);
            wait();
        })
    })
}

/// The column of Troupe or of Garage.
fn measure_k2v(options: &Options, network: &Network, binary: &Path, folder: &Path) -> Vec<String> {
    let credentials = garage::credentials();
    let _nodes = garage::start_nodes(&addresses(network), true, folder, |site| {
        at_site(network, site, binary)
    });
    let client = |site| {
        Client::new(
            network.address(site, CLIENT_PORT),
            credentials.clone(),
            BUCKET,
        )
    };
    let clients: Vec<Client> = (0..SITES).map(client).collect();
    for client in &clients {
        wait_for_status("each node takes writes", 204, || {
            client.put("ready", "a", None, VALUE)
        });
        wait_for_status("each node serves reads", 200, || client.get("ready", "a"));
    }
    let items: Value = stored_keys()
        .map(|(pk, sk)| json!({ "pk": pk, "sk": sk, "v": base64(VALUE) }))
        .collect();
    clients[0].insert_batch(&items).expect(204);
    wait_until("the index has every partition", || {
        let index = clients[0]
            .index(&[("prefix", "one-")])
            .with_status(200)?
            .json();
        (index["partitionKeys"].as_array().map(Vec::len) == Some(PARTITIONS))
            .then_some(())
            .ok_or(index.to_string())
    });
    let has_transactions = binary == options.binary;
    column(options, network, &|call, site, far| {
        let is_known = has_transactions || !matches!(call, Call::Set | Call::Take | Call::Count);
        is_known.then(|| time_k2v(call, &clients, site, far))
    })
}

fn stored_keys() -> impl Iterator<Item = (String, String)> {
    let range = (0..RANGE_ITEMS).map(|number| ("range".to_owned(), format!("{number:03}")));
    range.chain((0..PARTITIONS).map(|number| (format!("one-{number}"), "a".to_owned())))
}

fn post(client: &Client, pk: &str, name: &str, body: &Value) -> Response {
    client
        .call(
            client
                .request("POST", Some(pk), &[(name, "")])
                .with_body(body.to_string()),
        )
        .expect(200)
}

/// The median time of an addition at `site`, while all sites add to one counter without a pause.
fn time_additions(clients: &[Client], site: usize) -> Duration {
    let add = |client: &Client| {
        post(
            client,
            "counter",
            "transact",
            &json!({ "id": request_id(), "ops": [{ "sk": "n", "add": 1 }] }),
        )
    };
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for other in (1..SITES).map(|step| clients[(site + step) % SITES].clone()) {
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    add(&other);
                }
            });
        }
        let mut times = [(); 5].map(|()| timed(|| add(&clients[site])));
        is_done.store(true, Ordering::Relaxed);
        times.sort_unstable();
        times[times.len() / 2]
    })
}

fn time_k2v(call: Call, clients: &[Client], site: usize, far: usize) -> Duration {
    let client = &clients[site];
    let far = clients[far].clone();
    let post = |pk: &str, name: &str, body: Value| post(client, pk, name, &body);
    let wake = |poll: Request, sk: String| {
        let mut waiting = client.begin(poll);
        woken_after(
            move || _ = far.put("polled", &sk, None, "new").expect(204),
            || _ = waiting.receive().expect("the poll is answered").expect(200),
        )
    };
    let sk = unique("item");
    match call {
        Call::Insert => timed(|| client.put("inserted", &sk, None, VALUE).expect(204)),
        Call::Read => timed(|| client.get("one-0", "a").expect(200)),
        Call::Range => timed(|| {
            assert_eq!(
                client.list(&json!({ "partitionKey": "range" })).len(),
                RANGE_ITEMS
            );
        }),
        Call::Index => timed(|| client.index(&[]).expect(200)),
        Call::ReadBatch => {
            let queries: Value = (0..PARTITIONS)
                .map(|number| json!({ "partitionKey": format!("one-{number}") }))
                .collect();
            timed(|| client.search(&queries).expect(200))
        }
        Call::PollItem => {
            client.put("polled", &sk, None, VALUE).expect(204);
            let token = client.get("polled", &sk).expect(200).token();
            wake(client.poll_request("polled", &sk, &token, "30"), sk)
        }
        Call::PollRange => {
            let marker = &client
                .poll_range("polled", &json!({ "prefix": sk }))
                .expect(200)
                .json()["seenMarker"];
            let poll = json!({ "prefix": sk, "seenMarker": marker, "timeout": 30 });
            wake(client.poll_range_request("polled", &poll), sk)
        }
        Call::Set => {
            let body = json!({ "id": request_id(), "ops": [{ "sk": "a", "set": base64(VALUE) }] });
            timed(|| post("set", "transact", body))
        }
        Call::Count => time_additions(clients, site),
        Call::Take => {
            post(
                "queue",
                "transact",
                json!({ "id": request_id(), "ops": [{ "sk": "job", "enqueue": base64(VALUE) }] }),
            );
            let body = json!({ "id": request_id(), "lease": 3600 });
            timed(|| {
                assert!(
                    post("queue", "take", body).json()["items"][0].is_object(),
                    "no job is due"
                );
            })
        }
    }
}

/// The client libraries send one with each transaction.
fn request_id() -> String {
    format!(
        "{}-{:032x}",
        troupe_harness::now_s() * 1000,
        rand::random::<u128>()
    )
}

/// The column of etcd.
fn measure_etcd(options: &Options, network: &Network, folder: &Path) -> Vec<String> {
    let addresses = addresses(network);
    let start = |site| {
        let mut command = at_site(network, site, &etcd::BINARY.path());
        Process::spawn(
            command
                .args(etcd::arguments(site, &addresses, folder))
                .stderr(Stdio::null()),
        )
    };
    let _members: Vec<Process> = (0..SITES).map(start).collect();
    let has_leader = || addresses.iter().any(|(client, _)| etcd::is_leader(*client));
    wait_until("etcd has a leader", || {
        has_leader().then_some(()).ok_or_else(String::new)
    });
    let puts: Value = stored_keys()
        .map(|(pk, sk)| json!({ "requestPut": put(&format!("{pk}/{sk}")) }))
        .collect();
    ask_etcd(addresses[0].0, "kv/txn", &json!({ "success": puts }));
    column(options, network, &|call, site, far| {
        time_etcd(call, addresses[site].0, addresses[far].0)
    })
}

/// A put is linearizable, as `set` is, and a watch stands for both polls.
fn time_etcd(call: Call, member: SocketAddr, far: SocketAddr) -> Option<Duration> {
    // `0` is the character after the slash.
    let range = |pk: &str| json!({ "key": base64(format!("{pk}/")), "range_end": base64(format!("{pk}0")) });
    let key = unique("item");
    let (path, body) = match call {
        Call::Insert | Call::Set => ("kv/put", put(&key)),
        Call::Read => ("kv/range", json!({ "key": base64("one-0/a") })),
        Call::Range => ("kv/range", range("range")),
        Call::ReadBatch => {
            let ranges: Value = (0..PARTITIONS)
                .map(|number| json!({ "requestRange": range(&format!("one-{number}")) }))
                .collect();
            ("kv/txn", json!({ "success": ranges }))
        }
        Call::PollItem | Call::PollRange => {
            let watch = etcd::post(
                "watch",
                &json!({ "create_request": { "key": base64(&key) } }).to_string(),
            );
            let mut lines = send(member, &watch)
                .into_reader()
                .lines()
                .map_while(Result::ok);
            return Some(woken_after(
                || _ = ask_etcd(far, "kv/put", &put(&key)),
                || {
                    assert!(
                        lines.any(|line| line.contains("\"events\"")),
                        "the watch has ended"
                    );
                },
            ));
        }
        Call::Index | Call::Take | Call::Count => return None,
    };
    Some(timed(|| ask_etcd(member, path, &body)))
}

fn put(key: &str) -> Value {
    json!({ "key": base64(key), "value": base64(VALUE) })
}

fn ask_etcd(member: SocketAddr, path: &str, body: &Value) -> Response {
    send(member, &etcd::post(path, &body.to_string()))
        .receive()
        .expect("etcd answers")
        .expect(200)
}

fn send(member: SocketAddr, request: &[u8]) -> Connection {
    let mut connection = Connection::open_at(member).expect("etcd accepts connections");
    connection.send(request).expect("etcd reads");
    connection
}
