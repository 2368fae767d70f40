//! The file `peers` in `metadata_dir`, which stores the addresses of other nodes across restarts. A
//! starting node uses it to find peers that are not listed in the configuration.
//!
//! ```text
//! boot 1763000000000           the boot number of the node's latest start
//! peer <node id> <host:port>   where a node was found; `gossip` or `operator` follows if that was the source
//! removed <node id>            a node whose connections are rejected
//! pings <node id> <process id> <count> <checksum>   how many pings a process of that node has answered
//! ```
//!
//! A corrupted ping count that is too high would make a healthy peer exit, as if it had been
//! resumed from a memory snapshot. Each `pings` line therefore ends with the first four bytes of
//! its SHA-256, in hex.

use sha2::{Digest, Sha256};
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use troupe_base::ids::NodeId;
use troupe_base::whole_file;
use troupe_transport::tcp::KnownPeers;
use troupe_transport::{AddrSource, KnownAddr, PingCount};

pub(super) const FILE: &str = "peers";

/// The maximum number of bytes that are read from the `peers` file. This is more than any cluster
/// needs.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SavedPeers {
    pub(super) boot: u64,
    pub(super) peers: KnownPeers,
}

/// Reads the `peers` file in `metadata_dir`. A missing file is treated as empty. Invalid lines are
/// ignored, because no line is required for the node to run.
pub(super) fn read(metadata_dir: &Path) -> io::Result<SavedPeers> {
    let mut text = Vec::new();
    match File::open(metadata_dir.join(FILE)) {
        Ok(file) => file.take(FILE_BYTES_MAX).read_to_end(&mut text)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(SavedPeers::default()),
        Err(error) => return Err(error),
    };
    Ok(parse(&String::from_utf8_lossy(&text)))
}

/// Removes the ping counts from the `peers` file in `metadata_dir`. Call this for a new store.
///
/// The counts may have been saved under an earlier id of this node. The peers have answered no pings
/// of the new id, so they would reject its connections.
pub(super) fn forget_ping_counts(metadata_dir: &Path) -> io::Result<()> {
    let mut saved = read(metadata_dir)?;
    if saved.peers.ping_counts.is_empty() {
        return Ok(());
    }
    saved.peers.ping_counts.clear();
    whole_file::replace(metadata_dir, FILE, text_of(&saved).as_bytes())
}

pub(super) fn text_of(saved_peers: &SavedPeers) -> String {
    let mut text = format!("boot {}\n", saved_peers.boot);
    // Writing into a string cannot fail.
    for KnownAddr { node, addr, source } in &saved_peers.peers.addrs {
        let source = match source {
            AddrSource::Gossip => " gossip",
            AddrSource::Operator => " operator",
            // Save a configured address like an advertised address, so that it can be replaced once
            // it has been removed from the configuration.
            AddrSource::Hello | AddrSource::Configuration => "",
        };
        let _ = writeln!(text, "peer {node} {addr}{source}");
    }
    for node in &saved_peers.peers.removed {
        let _ = writeln!(text, "removed {node}");
    }
    for (node, count) in &saved_peers.peers.ping_counts {
        let _ = writeln!(text, "{}", pings_line(*node, *count));
    }
    text
}

fn pings_line(node: NodeId, count: PingCount) -> String {
    let line = format!("pings {node} {} {}", count.run, count.pings);
    format!("{line} {}", hex::encode(&Sha256::digest(&line)[..4]))
}

fn parse(text: &str) -> SavedPeers {
    let mut saved_peers = SavedPeers::default();
    for line in text.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        match words.as_slice() {
            ["boot", number] => saved_peers.boot = number.parse().unwrap_or(0),
            ["peer", node, addr, source @ ..] => {
                let source = match source {
                    [] => AddrSource::Hello,
                    ["gossip"] => AddrSource::Gossip,
                    ["operator"] => AddrSource::Operator,
                    _ => continue,
                };
                let known = |node| KnownAddr {
                    node,
                    addr: (*addr).to_owned(),
                    source,
                };
                saved_peers.peers.addrs.extend(node.parse().map(known));
            }
            ["removed", node] => saved_peers
                .peers
                .removed
                .extend(node.parse::<NodeId>().ok()),
            ["pings", node, run, pings, _] => {
                // Writing the line again verifies its checksum.
                if let (Ok(node), Ok(run), Ok(pings)) = (node.parse(), run.parse(), pings.parse())
                    && line == pings_line(node, PingCount { run, pings })
                {
                    saved_peers
                        .peers
                        .ping_counts
                        .push((node, PingCount { run, pings }));
                }
            }
            _ => {}
        }
    }
    saved_peers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved_peers() -> SavedPeers {
        let known = |node, addr: &str, source| KnownAddr {
            node: NodeId([node; 32]),
            addr: addr.to_owned(),
            source,
        };
        let addrs = vec![
            known(1, "a:1", AddrSource::Hello),
            known(1, "b:1", AddrSource::Gossip),
            known(2, "[::1]:2", AddrSource::Operator),
        ];
        let ping_counts = vec![(NodeId([1; 32]), PingCount { run: 5, pings: 60 })];
        SavedPeers {
            boot: 7,
            peers: KnownPeers {
                addrs,
                removed: [NodeId([3; 32])].into(),
                ping_counts,
            },
        }
    }

    #[test]
    fn the_format_is_stable_and_invalid_lines_are_ignored() {
        let one = "01".repeat(32);
        let text = format!(
            "boot 7\npeer {one} a:1\npeer {one} b:1 gossip\npeer {} [::1]:2 operator\nremoved {}\npings {one} 5 60 e820d399\n",
            "02".repeat(32),
            "03".repeat(32)
        );
        assert_eq!(text_of(&saved_peers()), text);
        let damaged = format!(
            "\nhello\npeer {one}\npeer xyz a:1\nremoved 7\npings {one} 6 70 00000000\n{text}boots 9"
        );
        assert_eq!(parse(&damaged), saved_peers());
    }
}
