//! The file `peers` in `metadata_dir`, which keeps the addresses of other nodes between runs. A starting node uses it
//! to find peers that the configuration does not name.
//!
//! ```text
//! boot 1763000000000           the number of the node's latest run
//! peer <node id> <host:port>   where a node was found
//! removed <node id>            a node whose connections are refused
//! ```

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use troupe_base::ids::NodeId;
use troupe_base::whole_file;
use troupe_transport::tcp::KnownPeers;

/// The file's name.
pub(super) const FILE: &str = "peers";

/// Larger than the file of any cluster. Bytes beyond it are not read.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The file's contents.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SavedPeers {
    pub(super) boot: u64,
    pub(super) peers: KnownPeers,
}

/// Reads the file. Invalid lines are ignored, because the file only saves operators from naming the nodes again.
pub(super) fn read(metadata_dir: &Path) -> io::Result<SavedPeers> {
    let mut text = Vec::new();
    match File::open(metadata_dir.join(FILE)) {
        Ok(file) => file.take(FILE_BYTES_MAX).read_to_end(&mut text)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(SavedPeers::default()),
        Err(error) => return Err(error),
    };
    Ok(parse(&String::from_utf8_lossy(&text)))
}

/// Replaces the file atomically.
pub(super) fn write(metadata_dir: &Path, saved_peers: &SavedPeers) -> io::Result<()> {
    whole_file::replace(metadata_dir, FILE, text_of(saved_peers).as_bytes())
}

fn text_of(saved_peers: &SavedPeers) -> String {
    let mut text = format!("boot {}\n", saved_peers.boot);
    // Writing into a string cannot fail.
    for (node, addr) in &saved_peers.peers.addrs {
        let _ = writeln!(text, "peer {node} {addr}");
    }
    for node in &saved_peers.peers.removed {
        let _ = writeln!(text, "removed {node}");
    }
    text
}

fn parse(text: &str) -> SavedPeers {
    let mut saved_peers = SavedPeers::default();
    for line in text.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        match words.as_slice() {
            ["boot", number] => saved_peers.boot = number.parse().unwrap_or(0),
            ["peer", node, addr] => {
                saved_peers.peers.addrs.extend(node.parse().ok().map(|node| (node, (*addr).to_owned())));
            }
            ["removed", node] => saved_peers.peers.removed.extend(node.parse::<NodeId>().ok()),
            _ => {}
        }
    }
    saved_peers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved_peers() -> SavedPeers {
        let addrs = vec![(NodeId([1; 32]), "a:1".to_owned()), (NodeId([2; 32]), "[::1]:2".to_owned())];
        SavedPeers { boot: 7, peers: KnownPeers { addrs, removed: [NodeId([3; 32])].into() } }
    }

    #[test]
    fn the_file_survives_a_round_trip() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(dir.path()).unwrap(), SavedPeers::default());
        write(dir.path(), &saved_peers()).unwrap();
        assert_eq!(read(dir.path()).unwrap(), saved_peers());
        write(dir.path(), &SavedPeers::default()).unwrap();
        assert_eq!(read(dir.path()).unwrap(), SavedPeers::default());
    }

    #[test]
    fn the_format_is_stable_and_invalid_lines_are_ignored() {
        let one = "01".repeat(32);
        let text = format!(
            "boot 7\npeer {one} a:1\npeer {} [::1]:2\nremoved {}\n",
            "02".repeat(32),
            "03".repeat(32)
        );
        assert_eq!(text_of(&saved_peers()), text);
        let damaged = format!("\nhello\npeer {one}\npeer xyz a:1\nremoved 7\n{text}boots 9");
        assert_eq!(parse(&damaged), saved_peers());
    }
}
