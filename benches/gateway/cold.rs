//! A single node whose store is larger than its memory, beside the same node with its store in memory.

use crate::cgroup::MemoryLimit;
use crate::load::{Load, Measured, Order};
use crate::node::{self, Node};
use crate::shape::Shape;
use crate::slow_disk::SlowDisk;
use crate::workload::{Operation, VALUE};
use crate::{Options, files, k2v};
use std::time::{Duration, Instant};
use troupe_harness::Home;

/// The name for `--only`.
pub(crate) const NAME: &str = "cold";

/// Requests are signed in advance, for these rates. A faster node gets reads again, and its inserts end early.
const READS_PER_SECOND_MAX: f64 = 60_000.0;
const INSERTS_PER_SECOND_MAX: f64 = 40_000.0;
/// The bystander reads this many items in turn, on one connection.
const HOT_ITEMS: usize = 100;
/// At the shorter delay the processor may limit the reads in flight. The longer one shows the node's own limit.
const DISK_DELAYS_MS: [u64; 2] = [1, 10];
/// More than the reads that a node should have in flight.
const SLOW_DISK_CONNECTIONS: usize = 128;

/// One node under the loads of this mode.
struct Trial<'t> {
    options: &'t Options,
    shape: Shape,
    node: &'t Node,
}

struct Figures {
    reads: Measured,
    kib_per_read: f64,
    bystander: Measured,
    inserts: Measured,
}

/// Prints a table for each size of partitions.
pub(crate) fn print(options: &Options) {
    let limit = match files::require_disk().and_then(|()| MemoryLimit::new("troupe", options.memory_mib)) {
        Ok(limit) => limit,
        Err(reason) => return println!("skipped: a cold store: {reason}\n"),
    };
    for partition_items in &options.partition_items {
        let shape = Shape { items: options.cold_items.get(), partition_items: partition_items.get() };
        print_shape(options, shape, &limit);
    }
}

fn print_shape(options: &Options, shape: Shape, limit: &MemoryLimit) {
    shape.print_head(&format!("one node, cold in {} MiB", options.memory_mib));
    let node = node::start(Home::for_build(&options.program));
    shape.store(&node.client());
    let home = node.stop();
    let folder = home.path().join("node");
    shape.print_disk("disk", &folder);

    files::evict(&folder);
    let begun = Instant::now();
    let node = node::start(home);
    shape.print_start(node.started.as_ref().expect("the benchmark started it"), begun);

    files::preload(&folder);
    let warm = Trial { options, shape, node: &node }.measure();
    let home = node.stop();
    files::evict(&folder);
    let node = node::start_within(home, limit);
    let cold = Trial { options, shape, node: &node }.measure();
    print_ratios(&cold, &warm);

    let home = node.stop();
    match SlowDisk::over(&folder) {
        Ok(disk) => {
            let node = node::start_within(home, limit);
            Trial { options, shape, node: &node }.print_in_flight(&disk);
            // The node ends before its disk is unmounted, and its folder is removed after that.
            let _home = node.started.expect("the benchmark started it").kill();
            drop(disk);
            println!();
        }
        Err(reason) => println!("\nskipped: a slow disk: {reason}\n"),
    }
}

fn print_ratios(cold: &Figures, warm: &Figures) {
    let print_rates = |what: &str, cold: &Measured, warm: &Measured| {
        let rate = |of: &Measured| format!("{:.0}/s{}", of.per_second, of.failures);
        let percent = 100.0 * cold.per_second / warm.per_second;
        println!("| cold {what} ÷ {what} in memory | {} ÷ {} | {percent:.1} % |", rate(cold), rate(warm));
    };
    print_rates("reads", &cold.reads, &warm.reads);
    print_rates("inserts", &cold.inserts, &warm.inserts);
    println!("| KiB for a cold read | {:.1} in memory | {:.1} |", warm.kib_per_read, cold.kib_per_read);
    let median = |of: &Measured| format!("{:.2} ms{}", of.p50_ms, of.failures);
    println!(
        "| bystander's median, beside cold ÷ beside warm load | {} ÷ {} | {:.1} |",
        median(&cold.bystander),
        median(&warm.bystander),
        cold.bystander.p50_ms / warm.bystander.p50_ms
    );
}

impl Trial<'_> {
    fn measure(&self) -> Figures {
        let (server, load) = (&self.node.server, self.options.span());
        self.settle();
        let (requests, read_before) = (self.random_reads(load), server.read_bytes());
        let reads = self.read(load, &requests);
        let kib_per_read = (server.read_bytes() - read_before) / 1024.0 / reads.requests as f64;

        let hot = self.render(HOT_ITEMS, |n| Operation::Read(self.shape.key(n % self.shape.items)));
        let (requests, lone) = (self.random_reads(load), Load { connections: 1, ..load });
        self.read(Load { seconds: 0.0, ..lone }, &hot);
        let (address, crowd) = (server.address, Load { body_bytes_min: VALUE.len(), ..load });
        let bystander = std::thread::scope(|scope| {
            scope.spawn(|| crowd.try_run(address, &requests, Order::Repeated));
            self.read(lone, &hot)
        });

        let requests = self.render(count(load, INSERTS_PER_SECOND_MAX), |_| self.shape.random_insert());
        Figures { reads, kib_per_read, bystander, inserts: load.try_run(address, &requests, Order::Once) }
    }

    fn print_in_flight(&self, disk: &SlowDisk) {
        self.settle();
        let load = Load { connections: SLOW_DISK_CONNECTIONS, ..self.options.span() };
        for delay_ms in DISK_DELAYS_MS {
            let requests = self.random_reads(load);
            let (reads, in_flight) =
                disk.delayed(Duration::from_millis(delay_ms), || self.read(load, &requests));
            println!(
                "| reads in flight on a disk that takes {delay_ms} ms | {:.0} reads/s{} | {in_flight:.1} |",
                reads.per_second, reads.failures
            );
        }
    }

    /// Reads for the time of `--rest`. That fills the page cache, and the node checks the rows that it has not read
    /// since its start.
    fn settle(&self) {
        let load = Load { seconds: self.options.rest_seconds, ..self.options.span() };
        let client = k2v::Client::new(self.node);
        load.drive(self.node.server.address, &async |connection| {
            let request = client.request(&Operation::Read(self.shape.random_key()), &[]);
            connection.call(&request, VALUE.len()).await.map(drop)
        });
    }

    fn read(&self, load: Load, requests: &[Vec<u8>]) -> Measured {
        Load { body_bytes_min: VALUE.len(), ..load }.try_run(
            self.node.server.address,
            requests,
            Order::Repeated,
        )
    }

    fn random_reads(&self, load: Load) -> Vec<Vec<u8>> {
        self.render(count(load, READS_PER_SECOND_MAX), |_| Operation::Read(self.shape.random_key()))
    }

    fn render(&self, count: usize, operation: impl Fn(usize) -> Operation) -> Vec<Vec<u8>> {
        let client = k2v::Client::new(self.node);
        (0..count).map(|n| client.request(&operation(n), &VALUE)).collect()
    }
}

fn count(load: Load, per_second: f64) -> usize {
    (per_second * (load.warm_up_seconds + load.seconds)).ceil() as usize
}
