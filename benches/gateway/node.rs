//! A durable node in a process of its own.

use crate::server::{Process, Server};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) struct Node {
    /// With the other nodes of its cluster.
    pub(crate) server: Server,
    pub(crate) key_id: String,
    pub(crate) secret: String,
    pub(crate) region: String,
    pub(crate) bucket: String,
    /// From the start of the process to the last line that says how to use it.
    pub(crate) ready_after: Duration,
}

/// A node that runs already, and that the variables of `k2v-cli` name.
pub(crate) fn running() -> Node {
    let take = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
    Node {
        server: Server { address: address_of(&take("K2V_ENDPOINT")), processes: Vec::new() },
        key_id: take("AWS_ACCESS_KEY_ID"),
        secret: take("AWS_SECRET_ACCESS_KEY"),
        region: take("AWS_REGION"),
        bucket: take("K2V_BUCKET"),
        ready_after: Duration::ZERO,
    }
}

fn address_of(endpoint: &str) -> SocketAddr {
    let address = endpoint.trim_start_matches("http://").trim_end_matches('/').parse();
    address.expect("K2V_ENDPOINT holds an address and a port")
}

/// Starts `troupe dev` in `folder` and reads what it prints.
pub(crate) fn start(troupe: &Path, folder: &Path) -> Node {
    let begun = Instant::now();
    let mut process = Process::start(
        Command::new(troupe)
            .args([
                "dev",
                "--k2v-addr",
                "127.0.0.1:0",
                "--admin-addr",
                "127.0.0.1:0",
                "--rpc-addr",
                "127.0.0.1:0",
                "--dir",
            ])
            .arg(folder)
            .env("RUST_LOG", "error")
            .stdout(Stdio::piped()),
    );
    let lines = BufReader::new(process.0.stdout.take().expect("stdout is a pipe")).lines();
    let mut exports = BTreeMap::new();
    for line in lines.map_while(Result::ok) {
        if let Some((name, value)) = line.strip_prefix("export ").and_then(|pair| pair.split_once('=')) {
            exports.insert(name.to_owned(), value.trim_matches(['"', '\'']).to_owned());
        }
        if exports.contains_key("K2V_BUCKET") && exports.contains_key("AWS_SECRET_ACCESS_KEY") {
            break;
        }
    }
    let take =
        |name: &str| exports.get(name).cloned().unwrap_or_else(|| panic!("troupe dev printed no {name}"));
    Node {
        server: Server { address: address_of(&take("K2V_ENDPOINT")), processes: vec![process] },
        key_id: take("AWS_ACCESS_KEY_ID"),
        secret: take("AWS_SECRET_ACCESS_KEY"),
        region: take("AWS_REGION"),
        bucket: take("K2V_BUCKET"),
        ready_after: begun.elapsed(),
    }
}

/// Runs a command of `troupe` for the node of this configuration. Returns what it prints, or its error.
pub(crate) fn command(troupe: &Path, config: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(troupe).arg("-c").arg(config).args(arguments).output().expect("troupe starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
