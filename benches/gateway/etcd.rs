//! etcd through its JSON gateway, with its defaults: synced writes and linearizable reads.

use crate::load::ask;
use crate::response::Protocol;
use crate::server::{PATIENCE, Server};
use crate::workload::{Key, Operation};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use troupe_harness::{Process, free_address};

pub(crate) const PACKAGE: &str = "etcd-server";
pub(crate) const PROGRAM: &str = "etcd";

/// The largest store that etcd recommends. The batches would fill the default of 2 GiB.
const QUOTA_BYTES: u64 = 8 << 30;
/// The pause between two looks at starting members.
const START_PAUSE: Duration = Duration::from_millis(20);

/// Starts a cluster below `folder`. The load goes to its leader, which is etcd's best case.
pub(crate) fn start(members: usize, folder: &Path) -> Result<Server, String> {
    let addresses: Vec<_> = (0..members)
        .map(|_| (free_address(), free_address()))
        .collect();
    let member = |at| Process::spawn(Command::new(PROGRAM).args(arguments(at, &addresses, folder)));
    let mut processes: Vec<Process> = (0..members).map(member).collect();
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        if let Some(status) = processes.iter_mut().find_map(Process::has_ended) {
            return Err(format!("it ended during its start, with {status}"));
        }
        if let Some(leader) = addresses
            .iter()
            .map(|(client, _)| *client)
            .find(|client| is_leader(*client))
        {
            return Ok(Server::of(leader, processes));
        }
        std::thread::sleep(START_PAUSE);
    }
    Err(format!("it has no leader after {PATIENCE:?}"))
}

/// The command line of one member. `addresses` has each member's address for clients, and that for
/// peers.
pub(crate) fn arguments(
    at: usize,
    addresses: &[(SocketAddr, SocketAddr)],
    folder: &Path,
) -> Vec<String> {
    let (client, peer) = addresses[at];
    let peers: Vec<_> = addresses
        .iter()
        .enumerate()
        .map(|(at, (_, peer))| format!("member{at}=http://{peer}"))
        .collect();
    vec![
        format!("--name=member{at}"),
        format!(
            "--data-dir={}",
            folder.join(format!("member{at}")).display()
        ),
        format!("--listen-client-urls=http://{client}"),
        format!("--advertise-client-urls=http://{client}"),
        format!("--listen-peer-urls=http://{peer}"),
        format!("--initial-advertise-peer-urls=http://{peer}"),
        format!("--initial-cluster={}", peers.join(",")),
        format!("--quota-backend-bytes={QUOTA_BYTES}"),
        "--logger=zap".to_owned(),
        "--log-level=error".to_owned(),
    ]
}

/// A key is the partition key, a slash and the sort key. A batch is a transaction.
pub(crate) fn request(operation: &Operation, value: &[u8]) -> Vec<u8> {
    let name = |key: &Key| STANDARD.encode(format!("{}/{}", key.partition, key.sort));
    let value = STANDARD.encode(value);
    let put = |key: &Key| format!(r#"{{"key":"{}","value":"{value}"}}"#, name(key));
    let step = |key: &Key| format!(r#"{{"requestPut":{}}}"#, put(key));
    match operation {
        Operation::Read(key) => post("kv/range", &format!(r#"{{"key":"{}"}}"#, name(key))),
        Operation::Insert(key) | Operation::Set(key) => post("kv/put", &put(key)),
        Operation::Create(key) => {
            let is_absent = format!(
                r#"{{"key":"{}","target":"CREATE","createRevision":"0"}}"#,
                name(key)
            );
            post(
                "kv/txn",
                &format!(r#"{{"compare":[{is_absent}],"success":[{}]}}"#, step(key)),
            )
        }
        Operation::Batch(keys) | Operation::SortedBatch(keys) => {
            let steps: Vec<String> = keys.iter().map(step).collect();
            post("kv/txn", &format!(r#"{{"success":[{}]}}"#, steps.join(",")))
        }
        Operation::Range(key, limit) => {
            // `0` is the character after the slash.
            let start = name(key);
            let end = STANDARD.encode(format!("{}0", key.partition));
            post(
                "kv/range",
                &format!(r#"{{"key":"{start}","range_end":"{end}","limit":{limit}}}"#),
            )
        }
        Operation::Replace(_) | Operation::PollItem(_) | Operation::PollRange(_) => {
            unreachable!("etcd runs only the compared workloads")
        }
    }
}

pub(crate) fn is_leader(member: SocketAddr) -> bool {
    ask(member, Protocol::Http, &post("maintenance/status", "{}")).is_ok_and(|body| {
        let field = |name: &str| {
            body.split(&format!(r#""{name}":""#))
                .nth(1)?
                .split('"')
                .next()
        };
        field("leader").is_some_and(|leader| field("member_id") == Some(leader))
    })
}

pub(crate) fn post(path: &str, body: &str) -> Vec<u8> {
    format!(
        "POST /v3/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}
