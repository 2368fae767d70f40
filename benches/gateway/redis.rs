//! Runs a single Redis server for comparison, configured to sync every write before it responds.

use crate::load::ask;
use crate::response::Protocol;
use crate::server::{Server, TIME_LIMIT};
use crate::workload::{Key, Operation};
use std::path::Path;
use std::process::{Command, Stdio};
use troupe_harness::{Process, free_address, wait_within};

pub(crate) const PACKAGE: &str = "redis-server";
pub(crate) const BINARY: &str = "redis-server";

/// Starts Redis in `folder`. Rewriting of its log is disabled, because a rewrite would take CPU
/// time from the next server that is measured.
pub(crate) fn start(folder: &Path) -> Server {
    std::fs::create_dir_all(folder).expect("the folder can be made");
    let address = free_address();
    let process = Process::spawn(
        Command::new(BINARY)
            .args([
                "--bind",
                &address.ip().to_string(),
                "--port",
                &address.port().to_string(),
            ])
            .args(["--appendonly", "yes", "--appendfsync", "always"])
            .args(["--save", "", "--auto-aof-rewrite-percentage", "0"])
            .current_dir(folder)
            .stdout(Stdio::null()),
    );
    let ping = command("PING", []);
    wait_within(TIME_LIMIT, "Redis answers", || {
        ask(address, Protocol::Resp, &ping).map_err(|error| format!("{error:?}"))
    });
    Server::of(address, vec![process])
}

/// Items are plain keys, which have no order. Only those that ranges read are members of a sorted
/// set.
pub(crate) fn request(operation: &Operation, value: &[u8]) -> Vec<u8> {
    let name = |key: &Key| format!("{}/{}", key.partition, key.sort).into_bytes();
    let item = |key: &Key| [name(key), value.to_vec()];
    let add_sorted = |keys: &[Key]| {
        let members = keys
            .iter()
            .flat_map(|key| ["0".into(), [key.sort.as_bytes(), value].concat()]);
        command(
            "ZADD",
            std::iter::once(keys[0].partition.clone().into_bytes()).chain(members),
        )
    };
    match operation {
        Operation::Read(key) => command("GET", [name(key)]),
        Operation::Insert(key) | Operation::Set(key) => command("SET", item(key)),
        Operation::Create(key) => command("SET", [name(key), value.to_vec(), "NX".into()]),
        Operation::Batch(keys) => command("MSET", keys.iter().flat_map(item)),
        Operation::SortedBatch(keys) => add_sorted(keys),
        Operation::Range(Key { partition, sort }, limit) => {
            let words = [
                partition,
                &format!("[{sort}"),
                "+",
                "LIMIT",
                "0",
                &limit.to_string(),
            ];
            command("ZRANGEBYLEX", words.map(Vec::from))
        }
        Operation::Replace(_) | Operation::PollItem(_) | Operation::PollRange(_) => {
            unreachable!("Redis runs only the compared workloads")
        }
    }
}

fn command(name: &str, arguments: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let words: Vec<Vec<u8>> = std::iter::once(name.into()).chain(arguments).collect();
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        request.extend(format!("${}\r\n", word.len()).bytes());
        request.extend(word);
        request.extend(b"\r\n");
    }
    request
}
