//! What stored items take of a single node's memory and disk, before and after a compaction.

use crate::node::{self, Node};
use crate::server::{Process, until};
use crate::workload::{BATCH, Key, Operation, VALUE, scrambled};
use crate::{Options, k2v};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The name for `--only`.
pub(crate) const NAME: &str = "footprint";

const PARTITIONS: usize = 3_000;
const MIB: f64 = (1 << 20) as f64;

/// Makes the sort key of an item from its number: 16 bytes, after a partition key of 14.
type SortKey = fn(usize) -> String;

/// The order of the keys decides how full the tree's pages become.
const KEY_ORDERS: [(&str, SortKey); 2] =
    [("growing", |n| format!("{n:016}")), ("random", |n| scrambled(0, n))];

/// Fills a new node below `folder` for each build and order of keys, and prints a table.
pub(crate) fn print(options: &Options, folder: &Path) {
    let values = (options.items.get() * VALUE.len()) as f64;
    let builds = std::iter::once(("Troupe", &options.program))
        .chain(options.against.iter().map(|program| (crate::OTHER_BUILD, program)));
    let mut stores = Vec::new();
    for (build, program) in builds {
        for (order, sort_key) in KEY_ORDERS {
            let folder = folder.join(format!("footprint{}", stores.len()));
            let node = node::start(program, &folder);
            k2v::store(&node, batches(options.items.get(), sort_key));
            let busy_bytes = node.server.anonymous_bytes();
            stores.push((format!("{build}, {order} keys"), program, folder, node, busy_bytes));
        }
    }
    std::thread::sleep(options.rest());
    println!(
        "| {} items, {:.0} MiB of values | memory after the writes | at rest | disk | compacted | journal |",
        options.items,
        values / MIB
    );
    println!("|---|---|---|---|---|---|");
    let size = |bytes: f64| format!("{:.0} MiB, {:.2} ×", bytes / MIB, bytes / values);
    for (name, program, folder, node, busy_bytes) in stores {
        node.server.await_quiet(options.rest_seconds);
        let memory = [busy_bytes, node.server.anonymous_bytes()].map(size).join(" | ");
        let data_bytes = || disk_bytes(&folder, &|file| !file.ends_with("journal"));
        let (steady, journal_bytes) = (data_bytes(), disk_bytes(&folder, &|file| file.ends_with("journal")));
        let compacted = compact(program, &folder, node).map(|_restarted| size(data_bytes()));
        let compacted = compacted.unwrap_or_else(|error| format!("failed: {error}"));
        println!("| {name} | {memory} | {} | {compacted} | {:.0} MiB |", size(steady), journal_bytes / MIB);
    }
    println!(
        "\nMemory is without file pages. Disk is allocated blocks, without the journal. × is of the values.\n"
    );
}

/// Each batch goes to the next partition.
fn batches(items: usize, sort_key: SortKey) -> impl Iterator<Item = Operation> {
    let key =
        move |n| Key { partition: format!("partition-{:04}", n / BATCH % PARTITIONS), sort: sort_key(n) };
    let batch = move |first| Operation::Batch((first..items).take(BATCH).map(key).collect());
    (0..items).step_by(BATCH).map(batch)
}

/// Compacts the store and restarts the node, which then uses the new file. Fails if the build has no compaction.
fn compact(program: &Path, folder: &Path, node: Node) -> Result<Node, String> {
    let config = folder.join("troupe.toml");
    let command = |arguments: &[&str]| {
        node::command(program, &config, arguments).map_err(|error| error.lines().take(1).collect::<String>())
    };
    command(&["worker", "set", "repair-bytes-per-second", "10GiB"])?;
    command(&["repair", "compact"])?;
    until("the compaction has ended", || {
        let workers = command(&["worker", "list"])?;
        if workers.contains("compact: ") { Err(workers) } else { Ok(()) }
    });
    node.server.processes.into_iter().for_each(Process::terminate);
    Ok(node::start(program, folder))
}

/// The blocks of the files below `folder` that `counts`.
fn disk_bytes(folder: &Path, counts: &dyn Fn(&Path) -> bool) -> f64 {
    let of_entry = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.expect("an entry").path();
        let about = fs::symlink_metadata(&path).expect("the file is there");
        if about.is_dir() {
            disk_bytes(&path, counts)
        } else {
            (u64::from(counts(&path)) * about.blocks() * 512) as f64
        }
    };
    fs::read_dir(folder).expect("the folder can be read").map(of_entry).sum()
}
