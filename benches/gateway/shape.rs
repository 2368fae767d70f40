//! The data sets of the benchmarks `cold` and `refill`, and the measurements that both share.

use crate::files::{self, MIB};
use crate::k2v;
use crate::server::{TIME_LIMIT, proc_number};
use crate::workload::{Key, Operation, VALUE};
use std::path::Path;
use std::time::Instant;
use troupe_harness::{Client, wait_within};

const BATCH_ITEMS: usize = 1000;
const READS_AFTER_START: usize = 300;

/// A number of items with [`VALUE`], in partitions of one size. Keys have 23 bytes.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) items: usize,
    pub(crate) partition_items: usize,
}

impl Shape {
    pub(crate) fn print_head(self, what: &str) {
        let Shape {
            items,
            partition_items,
        } = self;
        println!(
            "| {what}: {items} items, {partition_items} a partition | measured | figure |\n|---|---|---|"
        );
    }

    /// Stores the items in key order, prints a row, and returns the items a second.
    pub(crate) fn store(self, client: &Client) -> f64 {
        let batch = |first| {
            Operation::Batch(
                (first..self.items)
                    .take(BATCH_ITEMS)
                    .map(|n| self.key(n))
                    .collect(),
            )
        };
        let begun = Instant::now();
        k2v::store(client, (0..self.items).step_by(BATCH_ITEMS).map(batch));
        let per_second = self.items as f64 / begun.elapsed().as_secs_f64();
        println!(
            "| stored by batches, items/s | {:.1} s | {per_second:.0} |",
            begun.elapsed().as_secs_f64()
        );
        per_second
    }

    /// Prints the size of a stopped node's store.
    pub(crate) fn print_disk(self, what: &str, folder: &Path) {
        let disk = files::data_bytes(folder);
        let values = (self.items * VALUE.len()) as f64;
        println!(
            "| {what} ÷ values | {:.0} ÷ {:.0} MiB | {:.2} |",
            disk / MIB,
            values / MIB,
            disk / values
        );
    }

    /// Reads random items one after the other from a node that was started at `begun` with an empty
    /// page cache, and prints how long that took and how much of its store the node has read.
    pub(crate) fn print_start(self, node: &troupe_harness::Node, begun: Instant) {
        let client = node.client();
        let read = || {
            let Key { partition, sort } = self.random_key();
            wait_within(TIME_LIMIT, "the node serves", || {
                client.get(&partition, &sort).with_status(200)
            });
            begun.elapsed().as_secs_f64()
        };
        let seconds: Vec<f64> = (0..READS_AFTER_START).map(|_| read()).collect();
        let read_bytes = proc_number(&format!("/proc/{}/io", node.pid()), "read_bytes:");
        let store_bytes =
            files::data_bytes(node.home.path()) + files::journal_bytes(node.home.path());
        let first = seconds[0];
        let last = seconds[READS_AFTER_START - 1];
        println!(
            "| start until the first read | {READS_AFTER_START} reads after {last:.1} s | {first:.2} s |"
        );
        println!(
            "| share of the store read for a start and {READS_AFTER_START} reads | {:.0} of {:.0} MiB | {:.1} % |",
            read_bytes / MIB,
            store_bytes / MIB,
            100.0 * read_bytes / store_bytes
        );
    }

    pub(crate) fn key(self, n: usize) -> Key {
        let partition = n / self.partition_items;
        let item = n % self.partition_items;
        Key {
            partition: format!("session{partition:09}"),
            sort: format!("k{item:06}"),
        }
    }

    /// Any stored item, each as likely as the others.
    pub(crate) fn random_key(self) -> Key {
        self.key(rand::random_range(0..self.items))
    }

    /// An insert of a new item, next to any stored one.
    pub(crate) fn random_insert(self) -> Operation {
        let Key { partition, sort } = self.random_key();
        Operation::Insert(Key {
            partition,
            sort: format!("{sort}{:08x}", rand::random::<u32>()),
        })
    }
}
