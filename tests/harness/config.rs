//! Configuration files, and free ports for them.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The configuration of one node.
#[derive(Clone, Debug)]
pub struct Config {
    pub k2v: SocketAddr,
    pub rpc: SocketAddr,
    top: String,
    end: String,
}

impl Config {
    /// A node on free ports.
    pub fn new(replication_factor: usize) -> Config {
        Config::at(free_address(), free_address(), replication_factor)
    }

    pub fn at(k2v: SocketAddr, rpc: SocketAddr, replication_factor: usize) -> Config {
        Config { k2v, rpc, top: format!("replication_factor = {replication_factor}\n"), end: String::new() }
    }

    /// Adds lines before the section `[k2v_api]`.
    pub fn with(mut self, lines: &str) -> Config {
        self.top += &format!("{lines}\n");
        self
    }

    /// Adds the secret of a cluster, and the peers that the node connects to first.
    pub fn with_peers(self, secret: &str, peers: &[String]) -> Config {
        self.with(&format!("rpc_secret = \"{secret}\"\nbootstrap_peers = {peers:?}"))
    }

    /// Adds lines at the end. They belong to `[k2v_api]` until one opens another section.
    pub fn ending_with(mut self, lines: &str) -> Config {
        self.end += &format!("{lines}\n");
        self
    }

    /// Writes `troupe.toml` into `dir`, for a node that keeps its data in `meta` beside it.
    pub fn write(&self, dir: &Path) -> PathBuf {
        let Config { k2v, rpc, top, end } = self;
        let meta = dir.join("meta");
        let file = dir.join("troupe.toml");
        let text = format!(
            "metadata_dir = {meta:?}\nrpc_bind_addr = \"{rpc}\"\n{top}[k2v_api]\napi_bind_addr = \"{k2v}\"\n{end}"
        );
        std::fs::write(&file, text).expect("the directory is writable");
        file
    }
}

/// An unused address, below the ports that the kernel gives to outgoing connections.
pub fn free_address() -> SocketAddr {
    static NEXT: Mutex<u16> = Mutex::new(0);
    let mut next = NEXT.lock().unwrap_or_else(PoisonError::into_inner);
    // Far from the ports of a process with the next id: one test starts this program again.
    let first = 12_000 + u16::try_from(std::process::id().wrapping_mul(401) % 15_000).expect("below 15,000");
    loop {
        let addr = SocketAddr::from(([127, 0, 0, 1], first + *next));
        *next += 1;
        if TcpListener::bind(addr).is_ok() {
            return addr;
        }
    }
}
