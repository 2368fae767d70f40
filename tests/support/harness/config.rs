//! Generates configuration files, and finds free ports for them.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// Below the ports that the kernel gives to outgoing connections.
const PORTS: Range<u16> = 12_000..32_000;
const BLOCK_PORTS: u16 = 100;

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
        Config {
            k2v,
            rpc,
            top: format!("replication_factor = {replication_factor}\n"),
            end: String::new(),
        }
    }

    /// Adds lines before the section `[k2v_api]`.
    pub fn with(mut self, lines: &str) -> Config {
        self.top += &format!("{lines}\n");
        self
    }

    /// Adds the secret of a cluster, and the peers that the node connects to first.
    pub fn with_peers(self, secret: &str, peers: &[String]) -> Config {
        self.with(&format!(
            "rpc_secret = \"{secret}\"\nbootstrap_peers = {peers:?}"
        ))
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

/// An unused address. No other test process gets it, even while its node is down.
pub fn free_address() -> SocketAddr {
    static RESERVED: Mutex<(Range<u16>, Vec<TcpListener>)> = Mutex::new((0..0, Vec::new()));
    let (ports, locks) = &mut *RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(unused) = ports.find_map(listen) {
            return unused.local_addr().expect("it is bound");
        }
        // A process owns a block of ports for as long as it listens on the first.
        let mut blocks = PORTS.step_by(BLOCK_PORTS.into());
        let (first, lock) = blocks
            .find_map(|first| Some((first, listen(first)?)))
            .expect("a free block of ports");
        *ports = first + 1..first + BLOCK_PORTS;
        locks.push(lock);
    }
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], port))).ok()
}
