//! Measures, on three nodes, a start with an empty page cache, and how fast a node that has lost
//! its disk is refilled.

use crate::load::{Load, Measured, Uncounted};
use crate::server::Server;
use crate::shape::Shape;
use crate::workload::{Operation, VALUE};
use crate::{Options, files, k2v, node};
use std::cell::{Cell, RefCell};
use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};
use troupe_harness::{Cluster, Process};

/// The name for `--only`.
pub(crate) const NAME: &str = "refill";

const NODES: usize = 3;
/// Clients use the first node.
const EMPTIED: usize = 2;
/// The clients leave most of the machine idle: they make fewer than 2,000 calls a second, and every
/// fifth is an insert.
const CLIENTS: usize = 8;
const CLIENT_PAUSE: Duration = Duration::from_millis(4);
const CALLS_PER_INSERT: usize = 5;
/// Clients are measured until the node is full, but for this many times `--span` at most.
const SPANS_MAX: f64 = 3.0;

/// Prints a table for each size of partitions.
pub(crate) fn print(options: &Options) {
    if let Err(reason) = files::require_disk() {
        return println!("skipped: a start and a refill: {reason}\n");
    }
    for partition_items in &options.partition_items {
        let shape = Shape {
            items: options.refill_items.get(),
            partition_items: partition_items.get(),
        };
        print_shape(options, shape);
    }
}

fn print_shape(options: &Options, shape: Shape) {
    shape.print_head("three nodes");
    let mut cluster = node::with_environment(|environment| {
        Cluster::start_at_once(&options.binary, NODES, "", environment)
    });
    let stored_per_second = shape.store(&cluster.client(0));
    settle(&cluster, options);
    (0..NODES).for_each(|at| cluster.stop(at));
    shape.print_disk("disk", cluster.home(0).path());

    (0..NODES).for_each(|at| files::evict(cluster.home(at).path()));
    let begun = Instant::now();
    // The last start waits for the node's port.
    (1..NODES).for_each(|at| cluster.start_node_unawaited(at));
    cluster.start_node(0);
    shape.print_start(cluster.node(0), begun);

    (0..NODES).for_each(|at| files::preload(cluster.node(at).home.path()));
    settle(&cluster, options);
    cluster.stop(EMPTIED);
    let begun = Instant::now();
    await_success(start_empty(&mut cluster));
    let seconds = begun.elapsed().as_secs_f64();
    let per_second = shape.items as f64 / seconds;
    println!(
        "| filling a node ÷ storing by batches | {per_second:.0} items/s, {seconds:.1} s | {:.2} |",
        per_second / stored_per_second
    );

    settle(&cluster, options);
    let before = clients(&cluster, shape, options.span(), || false);
    cluster.stop(EMPTIED);
    shape.print_disk("disk of the filled node", cluster.home(EMPTIED).path());
    let whole = RefCell::new(start_empty(&mut cluster));
    let load = Load {
        seconds: SPANS_MAX * options.span_seconds,
        warm_up_seconds: 0.0,
        ..options.span()
    };
    let during = clients(&cluster, shape, load, || {
        whole.borrow_mut().has_ended().is_some()
    });
    let p99 = |of: &Measured| format!("{:.2} ms{}", of.p99_ms, of.failures);
    let ratio = during.p99_ms / before.p99_ms;
    println!(
        "| clients' p99 while a node is filled ÷ before | {} ÷ {} | {ratio:.1} |\n",
        p99(&during),
        p99(&before)
    );
}

/// Waits until the cluster is whole and quiet, and would notice that a node has lost its disk.
fn settle(cluster: &Cluster, options: &Options) {
    await_success(when_whole(cluster));
    cluster.wait_until_incarnation_is_persisted(EMPTIED);
    let mut server = Server::of(cluster.members[0].k2v_addr, Vec::new());
    server
        .pids
        .extend((0..NODES).map(|at| cluster.node(at).pid()));
    server.await_quiet(options.rest_seconds);
}

/// Removes all files of the stopped node but its key, and starts it. The returned process ends when
/// the node is full.
fn start_empty(cluster: &mut Cluster) -> Process {
    let folder = cluster.home(EMPTIED).path().join("meta");
    for entry in fs::read_dir(folder).expect("the node has a folder") {
        let path = entry.expect("an entry").path();
        if !path.ends_with("node_key") {
            fs::remove_file(&path)
                .or_else(|_| fs::remove_dir_all(&path))
                .expect("the folder is writable");
        }
    }
    cluster.start_node_unawaited(EMPTIED);
    when_whole(cluster)
}

/// A process that ends when every replica is complete, as the node that is emptied sees it.
fn when_whole(cluster: &Cluster) -> Process {
    let mut command = cluster.members[EMPTIED]
        .cli
        .command(&["healthcheck", "--wait", "1h"]);
    Process::spawn(command.stdout(Stdio::null()))
}

fn await_success(mut process: Process) {
    assert!(
        process.child.wait().is_ok_and(|status| status.success()),
        "the cluster does not become whole"
    );
}

fn clients(cluster: &Cluster, shape: Shape, load: Load, is_over: impl Fn() -> bool) -> Measured {
    let client = k2v::Client::of(cluster.client(0));
    let calls = Cell::new(0_usize);
    let load = Load {
        connections: CLIENTS,
        pause: CLIENT_PAUSE,
        ..load
    };
    load.drive(cluster.members[0].k2v_addr, &async |connection| {
        if is_over() {
            return Err(Uncounted::Finished);
        }
        let is_insert = calls
            .replace(calls.get() + 1)
            .is_multiple_of(CALLS_PER_INSERT);
        let operation = if is_insert {
            shape.random_insert()
        } else {
            Operation::Read(shape.random_key())
        };
        connection
            .call(&client.request(&operation, &VALUE), 0)
            .await
            .map(drop)
    })
}
