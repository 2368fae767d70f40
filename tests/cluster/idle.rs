//! Tests that a node does not write to its disk while it receives no requests.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use troupe_harness::{Cluster, wait_until};

/// Longer than the interval of anti-entropy. Every rewrite that this test guards against came at
/// least twice in this time.
const REST: Duration = Duration::from_secs(25);

/// When each file below `dir` was last written. Readers of LMDB register in `lock.mdb`, which is
/// never flushed.
fn modified(dir: &Path) -> BTreeMap<PathBuf, SystemTime> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)
        .unwrap()
        .flatten()
        .filter(|entry| entry.file_name() != "lock.mdb")
    {
        match entry.metadata() {
            Ok(file) if file.is_dir() => found.extend(modified(&entry.path())),
            file => found.extend(
                file.and_then(|file| file.modified())
                    .map(|at| (entry.path(), at)),
            ),
        }
    }
    found
}

/// Waits for a time in which the first node writes no file.
fn wait_until_it_rests(cluster: &Cluster) {
    let dir = cluster.node(0).home.path().join("meta");
    let mut last = modified(&dir);
    let mut since = std::time::Instant::now();
    wait_until("the disk rests", || {
        let now = modified(&dir);
        let written: Vec<_> = now
            .iter()
            .filter(|(path, at)| last.get(*path) != Some(at))
            .collect();
        let seen = format!("it wrote {written:?}");
        if !written.is_empty() {
            since = std::time::Instant::now();
        }
        last = now;
        if since.elapsed() >= REST {
            Ok(())
        } else {
            Err(seen)
        }
    });
}

/// Regression: `peers` and `heartbeat` were rewritten every ten seconds, and `peers` at each failed
/// attempt to connect.
#[test]
fn an_idle_node_writes_nothing_also_while_a_peer_is_off() {
    let mut cluster = Cluster::start(3);
    cluster.client(0).put("pk", "sk", None, "value").expect(204);
    cluster.release_permit();
    wait_until_it_rests(&cluster);
    cluster.kill(2);
    wait_until_it_rests(&cluster);
}
