//! Compares a single node whose store is larger than its memory with the same node when its store
//! is in memory.

use crate::cgroup::MemoryLimit;
use crate::load::{Load, Measured, Order, send_all};
use crate::node::{self, Node};
use crate::response::Protocol;
use crate::shape::Shape;
use crate::slow_disk::SlowDisk;
use crate::workload::{Operation, VALUE};
use crate::{Options, files, k2v};
use std::time::{Duration, Instant};
use troupe_harness::{Home, wait_within};

/// The name for `--only`.
pub(crate) const NAME: &str = "cold";

/// Requests are signed in advance, for these rates. A faster node gets reads again, and its inserts
/// end early.
const READS_PER_SECOND_MAX: f64 = 60_000.0;
const INSERTS_PER_SECOND_MAX: f64 = 40_000.0;
/// The bystander reads this many items in turn, on one connection.
const HOT_ITEMS: usize = 100;
/// Before a scan, this many random items are read this many times. Their pages take 8 MiB.
const SPARED_ITEMS: usize = 2000;
const SPARED_READS: usize = 4;
const SCRUB_TIMEOUT: Duration = Duration::from_secs(3600);
/// The simulated disk latencies. With a short delay, the CPU may limit the number of reads in
/// flight. A long delay shows the node's own limit.
const DISK_DELAYS_MS: [u64; 3] = [1, 10, 50];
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
    let limit = match files::require_disk().and_then(|()| MemoryLimit::new(options.memory_mib)) {
        Ok(limit) => limit,
        Err(reason) => return println!("skipped: a cold store: {reason}\n"),
    };
    for partition_items in &options.partition_items {
        let shape = Shape {
            items: options.cold_items.get(),
            partition_items: partition_items.get(),
        };
        print_shape(options, shape, &limit);
    }
}

fn print_shape(options: &Options, shape: Shape, limit: &MemoryLimit) {
    shape.print_head(&format!("one node, cold in {} MiB", options.memory_mib));
    let node = node::start(Home::for_build(&options.binary));
    shape.store(&node.client());
    let home = node.stop();
    let folder = home.path().join("node");
    shape.print_disk("disk", &folder);

    files::evict(&folder);
    let begun = Instant::now();
    let node = node::start(home);
    shape.print_start(
        node.started.as_ref().expect("the benchmark started it"),
        begun,
    );

    files::preload(&folder);
    let warm = Trial {
        options,
        shape,
        node: &node,
    }
    .measure();
    let home = node.stop();
    files::evict(&folder);
    let node = node::start_within(home, limit);
    print_ratios(
        &Trial {
            options,
            shape,
            node: &node,
        }
        .measure(),
        &warm,
    );

    // The checkpoint of the inserts must not run during the scans.
    let node = node::start_within(node.stop(), limit);
    let cold = Trial {
        options,
        shape,
        node: &node,
    };
    cold.print_spared("a scrub", || cold.scrub());
    if shape.partition_items > 1 {
        cold.print_spared("ranges over all items", || cold.read_all_partitions());
    }

    let home = node.stop();
    match SlowDisk::over(&folder) {
        Ok(disk) => {
            let node = node::start_within(home, limit);
            Trial {
                options,
                shape,
                node: &node,
            }
            .print_in_flight(&disk);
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
        println!(
            "| cold {what} ÷ {what} in memory | {} ÷ {} | {percent:.1} % |",
            rate(cold),
            rate(warm)
        );
    };
    print_rates("reads", &cold.reads, &warm.reads);
    print_rates("inserts", &cold.inserts, &warm.inserts);
    println!(
        "| KiB for a cold read | {:.1} in memory | {:.1} |",
        warm.kib_per_read, cold.kib_per_read
    );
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
        let server = &self.node.server;
        let load = self.options.span();
        self.settle();
        let requests = self.random_reads(load);
        let read_before = server.read_bytes();
        let reads = self.read(load, &requests);
        let kib_per_read = (server.read_bytes() - read_before) / 1024.0 / reads.requests as f64;

        let bystander = self.bystander(&self.random_reads(load));
        let requests = self.render(count(load, INSERTS_PER_SECOND_MAX), |_| {
            self.shape.random_insert()
        });
        Figures {
            reads,
            kib_per_read,
            bystander,
            inserts: load.try_run(server.address, &requests, Order::Once),
        }
    }

    /// Measures one connection that reads hot items, while the others send `requests`.
    fn bystander(&self, requests: &[Vec<u8>]) -> Measured {
        let hot = self.render(HOT_ITEMS, |n| {
            Operation::Read(self.shape.key(n % self.shape.items))
        });
        let address = self.node.server.address;
        let crowd = Load {
            body_bytes_min: VALUE.len(),
            ..self.options.span()
        };
        send_all(address, Protocol::Http, hot.iter().cloned());
        std::thread::scope(|scope| {
            scope.spawn(|| crowd.try_run(address, requests, Order::Repeated));
            self.read(
                Load {
                    connections: 1,
                    ..crowd
                },
                &hot,
            )
        })
    }

    /// Prints what hot items cost the disk after `scan`, beside other items. Nothing reads them
    /// during the scan.
    fn print_spared(&self, what: &str, scan: impl FnOnce()) {
        let server = &self.node.server;
        let items = || self.render(SPARED_ITEMS, |_| Operation::Read(self.shape.random_key()));
        let kib_per_read = |requests: &[Vec<u8>]| {
            let before = server.read_bytes();
            send_all(server.address, Protocol::Http, requests.iter().cloned());
            (server.read_bytes() - before) / 1024.0 / requests.len() as f64
        };
        let hot = items();
        let others = items();
        for _ in 0..SPARED_READS {
            kib_per_read(&hot);
        }
        let before = server.read_bytes();
        scan();
        let scanned_mib = (server.read_bytes() - before) / files::MIB;
        let hot = kib_per_read(&hot);
        let others = kib_per_read(&others);
        println!(
            "| KiB for a hot read after {what} | {scanned_mib:.0} MiB scanned, {others:.1} for other items | {hot:.1} |"
        );
    }

    fn scrub(&self) {
        let node = self
            .node
            .started
            .as_ref()
            .expect("the benchmark started it");
        for command in [
            &["worker", "set", "repair-bytes-per-second", "10GiB"][..],
            &["repair", "scrub", "start"],
        ] {
            assert!(
                node.cli.try_run(command).is_success(),
                "the node refuses {command:?}"
            );
        }
        wait_within(SCRUB_TIMEOUT, "the scrub has ended", || {
            let workers = node
                .admin()
                .post("/v2/ListWorkers", &[], &serde_json::json!({}))
                .expect(200)
                .json()
                .to_string();
            if workers.contains(r#""progress":"scrub: "#) {
                Err(workers)
            } else {
                Ok(())
            }
        });
    }

    fn read_all_partitions(&self) {
        let client = k2v::Client::new(self.node);
        let Shape {
            items,
            partition_items,
        } = self.shape;
        let range = |first| {
            client.request(
                &Operation::Range(self.shape.key(first), partition_items),
                &[],
            )
        };
        send_all(
            self.node.server.address,
            Protocol::Http,
            (0..items).step_by(partition_items).map(range),
        );
    }

    fn print_in_flight(&self, disk: &SlowDisk) {
        self.settle();
        let load = Load {
            connections: SLOW_DISK_CONNECTIONS,
            ..self.options.span()
        };
        for delay_ms in DISK_DELAYS_MS {
            let requests = self.random_reads(load);
            let (reads, in_flight) = disk.delayed(Duration::from_millis(delay_ms), || {
                self.read(load, &requests)
            });
            println!(
                "| reads in flight on a disk that takes {delay_ms} ms | {:.0} reads/s{} | {in_flight:.1} |",
                reads.per_second, reads.failures
            );
            let requests = self.random_reads(load);
            let (
                Measured {
                    p50_ms,
                    p99_ms,
                    failures,
                    ..
                },
                _,
            ) = disk.delayed(Duration::from_millis(delay_ms), || {
                self.bystander(&requests)
            });
            println!(
                "| bystander's median on that disk | p99 {p99_ms:.2} ms{failures} | {p50_ms:.2} ms |"
            );
        }
    }

    /// Reads for the time of `--rest`. That fills the page cache, and the node checks the rows that
    /// it has not read since its start.
    fn settle(&self) {
        let load = Load {
            seconds: self.options.rest_seconds,
            ..self.options.span()
        };
        let client = k2v::Client::new(self.node);
        load.drive(self.node.server.address, &async |connection| {
            let request = client.request(&Operation::Read(self.shape.random_key()), &[]);
            connection.call(&request, VALUE.len()).await.map(drop)
        });
    }

    fn read(&self, load: Load, requests: &[Vec<u8>]) -> Measured {
        Load {
            body_bytes_min: VALUE.len(),
            ..load
        }
        .try_run(self.node.server.address, requests, Order::Repeated)
    }

    fn random_reads(&self, load: Load) -> Vec<Vec<u8>> {
        self.render(count(load, READS_PER_SECOND_MAX), |_| {
            Operation::Read(self.shape.random_key())
        })
    }

    fn render(&self, count: usize, operation: impl Fn(usize) -> Operation) -> Vec<Vec<u8>> {
        let client = k2v::Client::new(self.node);
        (0..count)
            .map(|n| client.request(&operation(n), &VALUE))
            .collect()
    }
}

fn count(load: Load, per_second: f64) -> usize {
    (per_second * (load.warm_up_seconds + load.seconds)).ceil() as usize
}
