//! The gateway's speed beside a bare actix-web server that answers the same bytes, in one run.
//!
//! `cargo bench --bench gateway` starts a durable node (fsync on) in a temporary folder and a bare server, drives both
//! in turn over loopback with the same load generator, and prints the table of `docs/performance.md`. Rounds
//! alternate between the two, so that a machine whose speed drifts shifts both.
//!
//! `-- --help` says what else it measures.

mod bare;
mod cluster;
mod deletions;
mod disk;
mod footprint;
mod load;
mod node;
mod polls;
mod requests;
mod sign;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use load::{Load, Measured, Order};
use requests::Workload;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const CONNECTIONS: usize = 64;

/// The bare server stores nothing: its speed shows in this many seconds.
const BARE_SECONDS_MAX: f64 = 5.0;

/// Measures a node beside a bare server that answers the same bytes, and prints a table.
#[derive(Parser)]
#[command(bin_name = "cargo bench --bench gateway --")]
struct Options {
    /// Seconds of one measurement
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Measurements of each workload, of which the median is shown
    #[arg(long, value_name = "COUNT", default_value_t = NonZeroUsize::new(3).expect("three"))]
    rounds: NonZeroUsize,
    /// Only these, e.g. `read,insert`; `none` prints what the stored items take
    #[arg(long, value_name = "WORKLOADS", value_delimiter = ',', value_parser = workloads())]
    only: Option<Vec<String>>,
    /// Drive another build's `troupe` in the same rounds, with `--cluster` as many nodes of it, and show what this one makes of its speed
    #[arg(long, value_name = "PATH")]
    against: Option<PathBuf>,
    /// Drive the first of this many nodes on this machine, three replicas of everything, beside a node by itself
    #[arg(long, value_name = "NODES")]
    cluster: Option<NonZeroUsize>,
    /// Drive a node that runs already, named by `K2V_ENDPOINT` and the other variables of `k2v-cli`, beside a node by itself
    #[arg(long = "running", conflicts_with = "cluster")]
    is_running: bool,
    /// Store this many items before anything is measured, and print what memory and disk they take
    #[arg(long, value_name = "ITEMS", default_value_t = 0)]
    stored: usize,
    /// Deleted items in the queue of the workload `deletions`
    #[arg(long, value_name = "ITEMS", default_value_t = 200_000)]
    deleted: usize,
    /// Be the bare server, and write its port here
    #[arg(long, value_name = "FILE", hide = true)]
    bare_server: Option<PathBuf>,
    /// Cargo passes this to every benchmark
    #[arg(long = "bench", hide = true)]
    _is_benchmark: bool,
}

impl Options {
    fn includes(&self, workload: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.iter().any(|name| name == workload))
    }
}

fn workloads() -> PossibleValuesParser {
    Workload::ALL
        .iter()
        .map(|workload| workload.name())
        .chain(["poll", deletions::NAME, "none"])
        .collect::<Vec<_>>()
        .into()
}

fn main() {
    let options = Options::parse();
    if let Some(port_file) = &options.bare_server {
        return bare::serve(port_file);
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    disk::probe(folder.path()).expect("the disk can be written to");
    let single = || node::start(Path::new(node::OWN), &folder.path().join("node"));
    let node = match options.cluster {
        _ if options.is_running => node::running(),
        Some(nodes) => cluster::start(Path::new(node::OWN), nodes.get(), &folder.path().join("cluster")),
        None => single(),
    };
    let is_single = !options.is_running && options.cluster.is_none();
    let of_other = folder.path().join("other");
    let other = match (&options.against, options.cluster) {
        (Some(troupe), Some(nodes)) => Some(cluster::start(troupe, nodes.get(), &of_other)),
        (Some(troupe), None) => Some(node::start(troupe, &of_other)),
        (None, _) => (!is_single).then(single),
    };
    let bare = bare::start(folder.path());
    if !options.is_running {
        println!("An empty folder serves after {:.0} ms.\n", node.ready_after.as_secs_f64() * 1000.0);
    }
    for node in std::iter::once(&node).chain(&other) {
        let load = Load { connections: 16, seconds: 3600.0, warm_up_seconds: 0.0, body_bytes_min: 0 };
        load.run(node.address, &Rc::new(requests::filling(node, options.stored)), Order::Once);
    }
    if options.stored > 0 && is_single {
        println!("With {} items stored:", options.stored);
        footprint::print("this build", &node, &folder.path().join("node"));
        other.iter().for_each(|other| footprint::print("the other", other, &of_other));
        println!();
    }
    let against = if other.is_some() {
        (" of the other | its p50 ms | its p99 ms |", "---|---|---|")
    } else {
        ("", "")
    };
    println!(
        "| workload | Troupe, fsync on | bare actix-web | share | p50 ms | p99 ms | p99.9 ms |{}",
        against.0
    );
    println!("|---|---|---|---|---|---|---|{}", against.1);
    for workload in Workload::ALL {
        // Another build may refuse conditions.
        let is_left_out = options.against.is_some()
            && options.only.is_none()
            && matches!(workload, Workload::Create | Workload::Replace);
        if options.includes(workload.name()) && !is_left_out {
            row(workload, &options, &node, other.as_ref(), bare.address);
        }
    }
    if options.includes("poll") && is_single {
        // A node that served nothing else has no freed memory to wait in.
        let fresh = node::start(Path::new(node::OWN), &folder.path().join("fresh"));
        store(Workload::Read, &fresh);
        let polls = 1000;
        let bytes = polls::memory_of_waiting_polls(&fresh, polls);
        println!("| {polls} waiting polls | {:.1} KiB each | | | | | |", bytes / 1024.0);
    }
    if options.includes(deletions::NAME) {
        deletions::print(&options, &node);
    }
}

/// Stores what a workload reads.
fn store(workload: Workload, node: &node::Node) {
    let load = Load { connections: 1, seconds: 60.0, warm_up_seconds: 0.0, body_bytes_min: 0 };
    load.run(node.address, &Rc::new(requests::stored(workload, node)), Order::Once);
}

fn row(
    workload: Workload,
    options: &Options,
    node: &node::Node,
    other: Option<&node::Node>,
    bare: SocketAddr,
) {
    let nodes = std::iter::once(node).chain(other);
    nodes.clone().for_each(|node| store(workload, node));
    let mut troupe_runs = vec![Vec::new(); nodes.clone().count()];
    let mut bare_runs = Vec::new();
    for round in 0..options.rounds.get() {
        let load = Load {
            connections: CONNECTIONS,
            seconds: options.seconds,
            warm_up_seconds: 0.5,
            body_bytes_min: workload.body_bytes_min(),
        };
        for (node, runs) in nodes.clone().zip(&mut troupe_runs) {
            let requests = Rc::new(requests::render(workload, node, round, options.seconds));
            runs.push(load.run(node.address, &requests, workload.order()));
            // The bare server stores nothing: it may be asked the same thing twice.
            let load = Load { seconds: options.seconds.min(BARE_SECONDS_MAX), ..load };
            bare_runs.push(load.run(bare, &requests, Order::Repeated));
        }
    }
    let mut medians = troupe_runs.into_iter().map(median);
    let troupe = medians.next().expect("this build's node was measured");
    let bare = median(bare_runs);
    let unit = workload.items_per_request();
    let against = medians.next().map_or_else(String::new, |other| {
        let share = 100.0 * troupe.per_second / other.per_second;
        format!(" {share:.0} % | {:.2} | {:.2} |", other.p50_ms, other.p99_ms)
    });
    println!(
        "| {} | {:.0} {}/s | {:.0} requests/s | {:.0} % | {:.2} | {:.2} | {:.2} |{against}",
        workload.name(),
        troupe.per_second * unit as f64,
        workload.unit(),
        bare.per_second,
        100.0 * troupe.per_second / bare.per_second,
        troupe.p50_ms,
        troupe.p99_ms,
        troupe.p999_ms,
    );
}

fn median(mut runs: Vec<Measured>) -> Measured {
    runs.sort_by(|a, b| a.per_second.total_cmp(&b.per_second));
    runs.swap_remove(runs.len() / 2)
}
