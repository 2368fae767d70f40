//! Runs Garage for comparison, with its default database engine.

use crate::node::Node;
use crate::server::Server;
use crate::workload::{VALUE, Workload};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use troupe_harness::{
    BUCKET, Credentials, Process, RPC_SECRET, free_address, run, unconfigured, wait_for_status,
    wait_until,
};

pub(crate) const BINARY: &str = "garage";

/// The contestants, and their `metadata_fsync`. By default, Garage acknowledges writes that it has
/// not flushed.
pub(crate) const SETTINGS: [(&str, bool); 2] =
    [("Garage, flushing", true), ("Garage, no flush", false)];

/// Garage has neither conditions nor transactions.
pub(crate) const WORKLOADS: [Workload; 7] = [
    Workload::Read,
    Workload::Insert,
    Workload::Batch,
    Workload::Scatter,
    Workload::Range,
    Workload::LoneRead,
    Workload::LoneInsert,
];

const REPLICAS_MAX: usize = 3;

/// Prints Garage's version, or why it is left out. Debian has no package of it.
pub(crate) fn is_installed() -> bool {
    let version = Command::new(BINARY).arg("--version").output();
    match &version {
        Ok(version) => println!("{}", String::from_utf8_lossy(&version.stdout)),
        Err(error) => println!("skipped: garage: it is not on the path: {error}\n"),
    }
    version.is_ok()
}

/// Starts a cluster on loopback addresses. The load goes to its first node.
pub(crate) fn start(nodes: usize, is_flushing: bool, folder: &Path) -> Node {
    let begun = Instant::now();
    let addresses: Vec<_> = (0..nodes)
        .map(|_| (free_address(), free_address()))
        .collect();
    let processes = start_nodes(&addresses, is_flushing, folder, |_| {
        let mut command = unconfigured(BINARY.as_ref());
        // By default it logs each request.
        command.env("RUST_LOG", "error").stdout(Stdio::null());
        command
    });
    let node = Node {
        server: Server::of(addresses[0].0, processes),
        credentials: credentials(),
        bucket: BUCKET.to_owned(),
        ready_after: begun.elapsed(),
        started: None,
    };
    wait_for_status("Garage takes writes", 204, || {
        node.client().put("ready", "a", None, VALUE)
    });
    node
}

/// The key that [`start_nodes`] gives access to [`BUCKET`].
pub(crate) fn credentials() -> Credentials {
    Credentials::new("GK0123456789abcdef01234567", &"5".repeat(64))
}

/// Starts a cluster of Garage or of Troupe, which takes the same configuration and commands.
///
/// `addresses` has each node's address for clients, and that for peers. `binary` makes the command
/// of a node.
pub(crate) fn start_nodes(
    addresses: &[(SocketAddr, SocketAddr)],
    is_flushing: bool,
    folder: &Path,
    binary: impl Fn(usize) -> Command,
) -> Vec<Process> {
    let all = 0..addresses.len();
    let files: Vec<PathBuf> = all
        .clone()
        .map(|at| configure(at, addresses, is_flushing, folder))
        .collect();
    let command = |at: usize, line: &str| {
        let mut command = binary(at);
        command.arg("-c").arg(&files[at]).args(line.split(' '));
        command
    };
    let until_done = |at: usize, line: &str| {
        wait_until(line, || match run(command(at, line)) {
            ran if ran.is_success() => Ok(ran.text()),
            ran => Err(format!("{ran:?}")),
        })
    };
    let start = |at: usize| Process::start(command(at, "server"), &files[at].with_extension("log"));
    let nodes = all.clone().map(start).collect();
    let ids: Vec<String> = all
        .map(|at| until_done(at, "node id -q")[..64].to_owned())
        .collect();
    for (at, id) in ids.iter().enumerate() {
        for other in 0..at {
            until_done(other, &format!("node connect {id}@{}", addresses[at].1));
        }
        until_done(0, &format!("layout assign -z site{at} -c 1G {id}"));
    }
    let key = credentials();
    until_done(0, "layout apply --version 1");
    until_done(0, &format!("bucket create {BUCKET}"));
    until_done(
        0,
        &format!(
            "key import --yes -n benchmark {} {}",
            key.key_id, key.secret
        ),
    );
    until_done(
        0,
        &format!("bucket allow {BUCKET} --read --write --key {}", key.key_id),
    );
    nodes
}

fn configure(
    at: usize,
    addresses: &[(SocketAddr, SocketAddr)],
    is_flushing: bool,
    folder: &Path,
) -> PathBuf {
    let folder = folder.join(at.to_string());
    let (clients, peers) = addresses[at];
    let text = format!(
        "metadata_dir = {:?}\ndata_dir = {:?}\nmetadata_fsync = {is_flushing}\n\
         replication_factor = {}\n\
         rpc_secret = '{RPC_SECRET}'\nrpc_bind_addr = '{peers}'\nrpc_public_addr = '{peers}'\n\
         [s3_api]\ns3_region = 'garage'\n[k2v_api]\napi_bind_addr = '{clients}'\n",
        folder.join("meta"),
        folder.join("data"),
        addresses.len().min(REPLICAS_MAX),
    );
    let file = folder.join("node.toml");
    std::fs::create_dir_all(&folder)
        .and_then(|()| std::fs::write(&file, text))
        .expect("a temporary folder");
    file
}
