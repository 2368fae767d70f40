//! etcd through its JSON gateway, with its defaults: synced writes and linearizable reads.

use crate::load::ask;
use crate::response::Protocol;
use crate::server::{PATIENCE, Server};
use crate::workload::{BATCH, Key, Operation, VALUE};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use troupe_harness::{Process, free_address, wait_within};

pub(crate) const PACKAGE: &str = "etcd-server";
pub(crate) const PROGRAM: &str = "etcd";

/// The largest store that etcd recommends. The batches would fill the default of 2 GiB.
const QUOTA_BYTES: u64 = 8 << 30;

/// Starts a cluster below `folder`. The load goes to its leader, which is etcd's best case.
pub(crate) fn start(members: usize, folder: &Path) -> Server {
    let addresses: Vec<_> = (0..members).map(|_| (free_address(), free_address())).collect();
    let peers: Vec<_> =
        addresses.iter().enumerate().map(|(at, (_, peer))| format!("member{at}=http://{peer}")).collect();
    let member = |(at, (client, peer)): (usize, &(SocketAddr, SocketAddr))| {
        Process::spawn(Command::new(PROGRAM).args([
            format!("--name=member{at}"),
            format!("--data-dir={}", folder.join(format!("member{at}")).display()),
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster={}", peers.join(",")),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
            "--logger=zap".to_owned(),
            "--log-level=error".to_owned(),
        ]))
    };
    let processes = addresses.iter().enumerate().map(member).collect();
    let address = wait_within(PATIENCE, "etcd has a leader", || {
        let mut clients = addresses.iter().map(|(client, _)| *client);
        clients.find(|client| is_leader(*client)).ok_or_else(|| "no member leads".to_owned())
    });
    Server::of(address, processes)
}

/// A key is the partition key, a slash and the sort key. A batch is a transaction.
pub(crate) fn request(operation: &Operation) -> Vec<u8> {
    let name = |key: &Key| STANDARD.encode(format!("{}/{}", key.partition, key.sort));
    let value = STANDARD.encode(VALUE);
    let put = |key: &Key| format!(r#"{{"key":"{}","value":"{value}"}}"#, name(key));
    let step = |key: &Key| format!(r#"{{"requestPut":{}}}"#, put(key));
    match operation {
        Operation::Read(key) => post("kv/range", &format!(r#"{{"key":"{}"}}"#, name(key))),
        Operation::Insert(key) => post("kv/put", &put(key)),
        Operation::Create(key) => {
            let is_absent = format!(r#"{{"key":"{}","target":"CREATE","createRevision":"0"}}"#, name(key));
            post("kv/txn", &format!(r#"{{"compare":[{is_absent}],"success":[{}]}}"#, step(key)))
        }
        Operation::Batch(keys) | Operation::SortedBatch(keys) => {
            let steps: Vec<String> = keys.iter().map(step).collect();
            post("kv/txn", &format!(r#"{{"success":[{}]}}"#, steps.join(",")))
        }
        Operation::Range(key) => {
            // `0` is the character after the slash.
            let (start, end) = (name(key), STANDARD.encode(format!("{}0", key.partition)));
            post("kv/range", &format!(r#"{{"key":"{start}","range_end":"{end}","limit":{BATCH}}}"#))
        }
        Operation::Replace(_) | Operation::PollItem(_) | Operation::PollRange(_) => {
            unreachable!("etcd runs only the compared workloads")
        }
    }
}

fn is_leader(member: SocketAddr) -> bool {
    ask(member, Protocol::Http, &post("maintenance/status", "{}")).is_ok_and(|(_, body)| {
        let field = |name: &str| body.split(&format!(r#""{name}":""#)).nth(1)?.split('"').next();
        field("leader").is_some_and(|leader| field("member_id") == Some(leader))
    })
}

fn post(path: &str, body: &str) -> Vec<u8> {
    format!("POST /v3/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        .into_bytes()
}
