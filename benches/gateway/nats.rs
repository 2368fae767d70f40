//! Runs the key-value store of NATS for comparison, both with and without a flush for each write.
//!
//! A bucket is a stream that keeps the last message of each subject. The requests here are those
//! that the clients of NATS send for such a bucket.

use crate::debian::Unpacked;
use crate::load::ask;
use crate::nats_inbox::ANY_INBOX;
use crate::response::Protocol;
use crate::server::{Server, TIME_LIMIT};
use crate::workload::{Key, Operation, Workload};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use troupe_harness::{Process, free_address, poll, wait_within};

pub(crate) const BINARY: Unpacked = Unpacked {
    package: "nats-server",
    executable: "usr/sbin/nats-server",
};

/// The name of each contestant, and its `sync_interval`. With `always`, NATS flushes a write before
/// it acknowledges the write, as Troupe does. Two minutes is the default.
pub(crate) const SETTINGS: [(&str, &str); 2] =
    [("NATS, flushing", "always"), ("NATS, no flush", "2m")];

/// NATS has neither batches nor ranges.
pub(crate) const WORKLOADS: [Workload; 6] = [
    Workload::Read,
    Workload::Insert,
    Workload::Create,
    Workload::Set,
    Workload::LoneRead,
    Workload::LoneInsert,
];

/// How long the servers may take to form a cluster before they are replaced with new servers.
const FORMATION_TIME_LIMIT: Duration = Duration::from_secs(30);
/// How often the servers are replaced at most.
const RESTARTS_MAX: usize = 3;

const STREAM: &str = "KV_bench";
/// Refuses a write if its key has a value.
const IF_NEW: &str = "NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 0\r\n\r\n";

/// Starts `servers` servers below `folder`, with a bucket of at most three replicas. The load goes
/// to the bucket's leader, which is the best case.
///
/// Starts again with empty directories if the servers cannot create the bucket. In NATS 2.10, a new
/// cluster sometimes elects its metadata leader with two servers, and does not add the third.
pub(crate) fn start(servers: usize, sync_interval: &str, folder: &Path) -> Server {
    let replicas = servers.min(3);
    for _ in 0..RESTARTS_MAX {
        let (clients, processes) = spawn_servers(servers, sync_interval, folder);
        let create = || create_bucket(clients[0], replicas).ok();
        if let Some(leader) = poll(FORMATION_TIME_LIMIT, Duration::from_millis(20), create) {
            return Server::of(clients[leader], processes);
        }
        drop(processes);
        std::fs::remove_dir_all(folder).expect("the directory for NATS can be removed");
    }

    let (clients, processes) = spawn_servers(servers, sync_interval, folder);
    let leader = wait_within(TIME_LIMIT, "NATS has a bucket", || {
        create_bucket(clients[0], replicas)
    });
    Server::of(clients[leader], processes)
}

/// Starts `servers` servers below `folder`. Returns their addresses for clients, and their
/// processes.
fn spawn_servers(
    servers: usize,
    sync_interval: &str,
    folder: &Path,
) -> (Vec<SocketAddr>, Vec<Process>) {
    std::fs::create_dir_all(folder).expect("the directory for NATS can be created");
    let clients: Vec<_> = (0..servers).map(|_| free_address()).collect();
    let routes: Vec<_> = (0..servers)
        .map(|_| format!("nats://{}", free_address()))
        .collect();
    let spawn = |at: usize| {
        // `sync_interval` has no command-line option.
        let configuration = folder.join(format!("{at}.conf"));
        let jetstream =
            json!({ "store_dir": folder.join(at.to_string()), "sync_interval": sync_interval });
        std::fs::write(&configuration, format!("jetstream: {jetstream}\n"))
            .expect("the configuration of NATS can be written");

        let mut command = Command::new(BINARY.path());
        command
            .args(["--name", &at.to_string()])
            .args(["--addr", &clients[at].ip().to_string()])
            .args(["--port", &clients[at].port().to_string()])
            .arg("--config")
            .arg(configuration);
        if servers > 1 {
            command
                .args(["--cluster_name", "bench", "--cluster", &routes[at]])
                .args(["--routes", &routes.join(",")]);
        }
        Process::spawn(command.stderr(Stdio::null()))
    };
    let processes = (0..servers).map(spawn).collect();
    (clients, processes)
}

/// Returns the number of the server that leads the bucket. It can be repeated.
fn create_bucket(address: SocketAddr, replicas: usize) -> Result<usize, String> {
    let settings = json!({
        "name": STREAM,
        "subjects": ["$KV.bench.>"],
        "storage": "file",
        "num_replicas": replicas,
        "max_msgs_per_subject": 1,
        "discard": "new",
        "allow_direct": true,
        "allow_rollup_hdrs": true,
        "deny_delete": true,
    });
    // A cluster that has no leader yet refuses the first request, but would ignore the second.
    let call = |subject: &str, body: &str| {
        let request = publish(subject, "", body.as_bytes());
        ask(address, Protocol::Nats, &request).map_err(|error| format!("{error:?}"))
    };
    call("$JS.API.INFO", "")?;
    let answer = call(
        &format!("$JS.API.STREAM.CREATE.{STREAM}"),
        &settings.to_string(),
    )?;
    if replicas == 1 {
        return Ok(0);
    }

    let stream: Value = serde_json::from_str(&answer).map_err(|error| error.to_string())?;
    let leader = stream["cluster"]["leader"].as_str();
    leader.and_then(|name| name.parse().ok()).ok_or(answer)
}

/// The requests that perform an operation: one, or for a batch one for each item.
pub(crate) fn requests(operation: &Operation, value: &[u8]) -> Vec<Vec<u8>> {
    let subject = |key: &Key| format!("$KV.bench.{}.{}", key.partition, key.sort);
    let put = |key: &Key| publish(&subject(key), "", value);
    match operation {
        // Any replica may answer this from its own copy.
        Operation::Read(key) => {
            let get = format!("$JS.API.DIRECT.GET.{STREAM}.{}", subject(key));
            vec![publish(&get, "", b"")]
        }
        Operation::Insert(key) | Operation::Set(key) => vec![put(key)],
        Operation::Create(key) => vec![publish(&subject(key), IF_NEW, value)],
        Operation::Batch(keys) => keys.iter().map(put).collect(),
        _ => unreachable!("NATS runs only its `WORKLOADS`"),
    }
}

fn publish(subject: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let header_bytes = headers.len();
    let total_bytes = header_bytes + body.len();
    let head = match headers {
        "" => format!("PUB {subject} {ANY_INBOX} {total_bytes}\r\n"),
        _ => format!("HPUB {subject} {ANY_INBOX} {header_bytes} {total_bytes}\r\n{headers}"),
    };
    [head.as_bytes(), body, b"\r\n"].concat()
}
