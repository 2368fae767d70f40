//! Runs etcd for comparison, over gRPC and with its defaults: synced writes and linearizable reads.

use crate::debian::Unpacked;
use crate::grpc::Message;
use crate::load::ask;
use crate::response::Protocol;
use crate::server::{Server, TIME_LIMIT};
use crate::workload::{Key, Operation};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use troupe_harness::{Process, free_address};

pub(crate) const BINARY: Unpacked = Unpacked {
    package: "etcd-server",
    executable: "usr/bin/etcd",
};

/// etcd's clients multiplex their calls, and the best number of connections depends on the
/// workload. So each of these is a contestant.
pub(crate) const CHANNELS: [(&str, usize); 4] = [
    ("etcd, 1 connection", 1),
    ("etcd, 4 connections", 4),
    ("etcd, 16 connections", 16),
    ("etcd, 64 connections", 64),
];

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";

/// The numbers of fields in etcd's `rpc.proto`.
mod field {
    pub(super) const KEY: usize = 1;
    pub(super) const PUT_VALUE: usize = 2;
    pub(super) const RANGE_END: usize = 2;
    pub(super) const RANGE_LIMIT: usize = 3;
    pub(super) const TXN_COMPARE: usize = 1;
    pub(super) const TXN_SUCCESS: usize = 2;
    pub(super) const OP_PUT: usize = 2;
    pub(super) const COMPARE_KEY: usize = 3;
    pub(super) const COMPARE_VERSION: usize = 4;
}

/// The largest store that etcd recommends. The batches would fill the default of 2 GiB.
const QUOTA_BYTES: u64 = 8 << 30;
/// The pause between two looks at starting members.
const START_PAUSE: Duration = Duration::from_millis(20);

/// Starts a cluster below `folder`. The load goes to its leader, which is etcd's best case. Also
/// returns the addresses of all members, in the order of their processes.
pub(crate) fn start(
    members: usize,
    environment: &[(&str, &str)],
    folder: &Path,
) -> Result<(Server, Vec<SocketAddr>), String> {
    let addresses: Vec<_> = (0..members)
        .map(|_| (free_address(), free_address()))
        .collect();
    let clients: Vec<_> = addresses.iter().map(|(client, _)| *client).collect();
    let member = |at| {
        let mut command = Command::new(BINARY.path());
        command.envs(environment.iter().copied());
        Process::spawn(command.args(arguments(at, &addresses, folder)))
    };
    let mut processes: Vec<Process> = (0..members).map(member).collect();
    let begun = Instant::now();
    while begun.elapsed() < TIME_LIMIT {
        if let Some(status) = processes.iter_mut().find_map(Process::has_ended) {
            return Err(format!("it ended during its start, with {status}"));
        }
        if let Some(leader) = clients.iter().copied().find(|client| is_leader(*client)) {
            return Ok((Server::of(leader, processes), clients));
        }
        std::thread::sleep(START_PAUSE);
    }
    Err(format!("it has no leader after {TIME_LIMIT:?}"))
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

/// A key is `namespace/partition key/sort key`, so contestants on one server do not overwrite each
/// other's items. A batch is a transaction.
pub(crate) fn request(namespace: usize, operation: &Operation, value: &[u8]) -> Vec<u8> {
    let name = |key: &Key| format!("{namespace}/{}/{}", key.partition, key.sort).into_bytes();
    let on_key = |key: &Key| Message::default().bytes(field::KEY, &name(key));
    let put = |key: &Key| on_key(key).bytes(field::PUT_VALUE, value);
    let add_put = |transaction: Message, key: &Key| {
        let step = Message::default().message(field::OP_PUT, &put(key));
        transaction.message(field::TXN_SUCCESS, &step)
    };

    match operation {
        Operation::Read(key) => on_key(key).into_request(RANGE),
        Operation::Insert(key) | Operation::Set(key) => put(key).into_request(PUT),
        Operation::Create(key) => {
            // By default, a comparison tests the version for equality.
            let is_absent = Message::default()
                .bytes(field::COMPARE_KEY, &name(key))
                .number(field::COMPARE_VERSION, 0);
            let transaction = Message::default().message(field::TXN_COMPARE, &is_absent);
            add_put(transaction, key).into_request(TXN)
        }
        Operation::Batch(keys) | Operation::SortedBatch(keys) => keys
            .iter()
            .fold(Message::default(), add_put)
            .into_request(TXN),
        Operation::Range(key, limit) => {
            // `0` is the character after the slash.
            let end = format!("{namespace}/{}0", key.partition);
            on_key(key)
                .bytes(field::RANGE_END, end.as_bytes())
                .number(field::RANGE_LIMIT, *limit)
                .into_request(RANGE)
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

/// A request to the JSON gateway. It serves where no rate is measured.
pub(crate) fn post(path: &str, body: &str) -> Vec<u8> {
    format!(
        "POST /v3/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}
