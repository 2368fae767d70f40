//! Several durable nodes that form one store with three replicas of everything; the load goes to the first of them.

use crate::node::{Node, command};
use crate::server::{Process, Server, free_address, until};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

const BUCKET: &str = "bench";
const REPLICATION_FACTOR: usize = 3;
const RPC_SECRET: &str = "a59f1c0be2d34857f1e20b3c6d798a4bc5d6e7f8091a2b3c4d5e6f7a8b9cadbe";

struct Member {
    config: PathBuf,
    id: String,
    k2v: SocketAddr,
    rpc: SocketAddr,
}

/// Starts this many nodes of a build below `folder`, gives each of them a role, and makes a bucket and a key.
pub(crate) fn start(program: &Path, nodes: usize, folder: &Path) -> Node {
    let begun = Instant::now();
    let mut members: Vec<Member> =
        (0..nodes).map(|at| member(program, &folder.join(format!("node{at}")))).collect();
    let peers: Vec<String> =
        members.iter().map(|member| format!("\"{}@{}\"", member.id, member.rpc)).collect();
    members.iter_mut().for_each(|member| write_config(member, &peers.join(", ")));
    let processes = members.iter().map(|member| serve(program, &member.config)).collect();
    let first = &members[0].config;
    for (at, member) in members.iter().enumerate() {
        until(&format!("node {at} is linked"), || {
            let assigned = ["layout", "assign", "-z", &format!("zone{at}"), "-c", "10G", &member.id];
            command(program, first, &assigned)
        });
    }
    until("the layout is applied", || command(program, first, &["layout", "apply", "--version", "1"]));
    troupe(program, first, &["bucket", "create", BUCKET]);
    let (key_id, secret) = (format!("GK{}", "7".repeat(24)), "8".repeat(64));
    troupe(program, first, &["key", "import", "--yes", "-n", "bench", &key_id, &secret]);
    let allow = ["bucket", "allow", "--read", "--write", BUCKET, "--key", &key_id];
    // Nodes that have just met may not know yet that they can ask each other.
    until("the key may read and write", || command(program, first, &allow));
    Node {
        server: Server { address: members[0].k2v, processes },
        key_id,
        secret,
        region: "garage".to_owned(),
        bucket: BUCKET.to_owned(),
        ready_after: begun.elapsed(),
    }
}

fn member(program: &Path, folder: &Path) -> Member {
    std::fs::create_dir_all(folder).expect("the folder can be made");
    let (k2v, rpc) = (free_address(), free_address());
    let mut member = Member { config: folder.join("troupe.toml"), id: String::new(), k2v, rpc };
    write_config(&mut member, "");
    let id = troupe(program, &member.config, &["node", "id", "-q"]);
    member.id = id.trim().split('@').next().expect("an id").to_owned();
    member
}

fn write_config(member: &mut Member, peers: &str) {
    let Member { config, k2v, rpc, .. } = member;
    let meta = config.with_file_name("meta");
    let text = format!(
        "metadata_dir = \"{meta}\"\nreplication_factor = {REPLICATION_FACTOR}\nrpc_secret = \"{RPC_SECRET}\"\n\
         rpc_bind_addr = \"{rpc}\"\nrpc_public_addr = \"{rpc}\"\nbootstrap_peers = [{peers}]\n\
         [k2v_api]\napi_bind_addr = \"{k2v}\"\n",
        meta = meta.display(),
    );
    std::fs::write(config, text).expect("the configuration can be written");
}

fn serve(program: &Path, config: &Path) -> Process {
    Process::start(
        Command::new(program)
            .arg("-c")
            .arg(config)
            .arg("server")
            .env("RUST_LOG", "error")
            .stdout(Stdio::null()),
    )
}

/// Runs a command of the program, and gives what it prints.
fn troupe(program: &Path, config: &Path, arguments: &[&str]) -> String {
    command(program, config, arguments).unwrap_or_else(|said| panic!("{arguments:?}: {said}"))
}
