//! Measures how much of a single node's memory and disk the stored items use, before and after a
//! compaction.

use crate::files::{self, MIB};
use crate::node::{self, Node};
use crate::server::TIME_LIMIT;
use crate::workload::{BATCH, Key, Operation, VALUE, scrambled};
use crate::{Options, k2v};
use troupe_harness::{Home, wait_within};

/// The name for `--only`.
pub(crate) const NAME: &str = "footprint";

const PARTITIONS: usize = 3_000;

/// Makes the sort key of an item from its number: 16 bytes, after a partition key of 14.
type SortKey = fn(usize) -> String;

/// The order of the keys decides how full the tree's pages become.
const KEY_ORDERS: [(&str, SortKey); 2] = [
    ("growing", |n| format!("{n:016}")),
    ("random", |n| scrambled(0, n)),
];

/// Fills a new node for each build and order of keys, and prints a table.
pub(crate) fn print(options: &Options) {
    let values = (options.items.get() * VALUE.len()) as f64;
    let builds = std::iter::once(("Troupe", &options.binary)).chain(
        options
            .against
            .iter()
            .map(|binary| (crate::OTHER_BUILD, binary)),
    );
    let mut stores = Vec::new();
    for (build, binary) in builds {
        for (order, sort_key) in KEY_ORDERS {
            let home = Home::for_build(binary);
            let folder = home.path().join("node");
            let node = node::start(home);
            k2v::store(&node.client(), batches(options.items.get(), sort_key));
            let busy_bytes = node.server.anonymous_bytes();
            stores.push((format!("{build}, {order} keys"), folder, node, busy_bytes));
        }
    }
    std::thread::sleep(options.rest());
    println!(
        "| {} items, {:.0} MiB of values | memory after the writes | memory when idle | disk | compacted | journal |",
        options.items,
        values / MIB
    );
    println!("|---|---|---|---|---|---|");
    let size = |bytes: f64| format!("{:.0} MiB, {:.2} ×", bytes / MIB, bytes / values);
    for (name, folder, node, busy_bytes) in stores {
        node.server.await_quiet(options.rest_seconds);
        let memory = [busy_bytes, node.server.anonymous_bytes()]
            .map(size)
            .join(" | ");
        let steady = files::data_bytes(&folder);
        let journal_bytes = files::journal_bytes(&folder);
        let compacted = compact(node).map(|_restarted| size(files::data_bytes(&folder)));
        let compacted = compacted.unwrap_or_else(|error| format!("failed: {error}"));
        println!(
            "| {name} | {memory} | {} | {compacted} | {:.0} MiB |",
            size(steady),
            journal_bytes / MIB
        );
    }
    println!(
        "\nMemory is without file pages. Disk is allocated blocks, without the journal. × is of the values.\n"
    );
}

/// Each batch goes to the next partition.
fn batches(items: usize, sort_key: SortKey) -> impl Iterator<Item = Operation> {
    let key = move |n| Key {
        partition: format!("partition-{:04}", n / BATCH % PARTITIONS),
        sort: sort_key(n),
    };
    let batch = move |first| Operation::Batch((first..items).take(BATCH).map(key).collect());
    (0..items).step_by(BATCH).map(batch)
}

/// Compacts the store and restarts the node, which then uses the new file. Fails if the build has
/// no compaction.
fn compact(node: Node) -> Result<Node, String> {
    let node = node.started.expect("the benchmark started it");
    let command = |arguments: &[&str]| match node.cli.try_run(arguments) {
        ran if ran.is_success() => Ok(ran.text()),
        ran => Err(ran.err.lines().take(1).collect::<String>()),
    };
    command(&["worker", "set", "repair-bytes-per-second", "10GiB"])?;
    command(&["repair", "compact"])?;
    wait_within(TIME_LIMIT, "the compaction has ended", || {
        let workers = command(&["worker", "list"])?;
        if workers.contains("compact: ") {
            Err(workers)
        } else {
            Ok(())
        }
    });
    Ok(node::start(node.stop()))
}
