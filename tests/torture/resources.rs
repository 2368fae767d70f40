//! The resource use of nodes: files, memory, disk.

use crate::cluster::TestCluster;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use troupe_harness::memory::anonymous_kib;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResourceUse {
    /// Descriptors of the process.
    pub(crate) files: u64,
    /// Memory of the process that no file backs.
    pub(crate) memory_kib: u64,
    /// Blocks of the node's folder.
    pub(crate) disk_kib: u64,
}

/// What each running node holds.
pub(crate) struct Resources(pub(crate) BTreeMap<usize, ResourceUse>);

impl Resources {
    pub(crate) fn of(cluster: &TestCluster) -> Resources {
        let held = |at: usize| {
            let pid = cluster.pid(at)?;
            let files = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count) as u64;
            let disk_kib = disk_bytes(&cluster.meta(at)) >> 10;
            Some((
                at,
                ResourceUse {
                    files,
                    memory_kib: anonymous_kib(pid),
                    disk_kib,
                },
            ))
        };
        Resources((0..cluster.members.len()).filter_map(held).collect())
    }

    pub(crate) fn to_json(&self) -> Value {
        let held = |(at, held): (&usize, &ResourceUse)| {
            json!([at, held.files, held.memory_kib, held.disk_kib])
        };
        self.0.iter().map(held).collect()
    }
}

/// What is removed meanwhile takes nothing.
fn disk_bytes(folder: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(size)
        .sum()
}
