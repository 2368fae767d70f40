//! Compares the gateway's speed, in one run, with that of a bare actix-web server that returns the
//! same bytes.
//!
//! `cargo bench --bench gateway` starts a durable node (fsync on) in a temporary directory and a
//! bare server, drives both in turn over loopback with the same load generator, and prints tables.
//! `-- --help` lists the other measurements.
//!
//! `benches/report.py` runs this benchmark for the pages on performance and scale, and finds
//! tables, columns and rows by their names.

mod absence;
mod backup;
mod bare;
mod cgroup;
mod cleanup;
mod clients;
mod cold;
mod contestant;
mod debian;
mod deletions;
mod disk;
mod etcd;
mod files;
mod footprint;
mod garage;
mod grpc;
mod idle;
mod k2v;
mod load;
mod nats;
mod nats_inbox;
mod node;
mod others;
mod polls;
mod postgres;
mod redis;
mod refill;
mod response;
mod scale_out;
mod server;
mod shape;
#[cfg(target_os = "linux")]
mod sites;
mod slow_disk;
mod table;
mod transactions;
mod users;
mod workload;

use clap::builder::{PossibleValue, PossibleValuesParser, RangedU64ValueParser};
use clap::{Parser, ValueEnum};
use cleanup::Cleanup;
use contestant::{Api, Contestant};
use load::Load;
use node::Node;
use others::Others;
use response::Protocol;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;
use troupe_harness::Home;
use workload::{BATCH, CONNECTIONS, Workload};

/// The name of `--against` in the tables.
const OTHER_BUILD: &str = "other build";

/// The name of `sites.rs` for `--only`. That file needs Linux.
const SITES: &str = "sites";

/// A measurement is preceded by this share of its length as a warm-up, up to a limit.
const WARM_UP_SHARE: f64 = 0.2;
const WARM_UP_SECONDS_MAX: f64 = 0.5;

/// Measures Troupe beside a bare server that answers the same bytes, and prints tables.
///
/// Values have 256 bytes, writes are synced, and 64 connections go to one node. Each round measures
/// every server once, and begins with another one. Figures are medians of the rounds, and ratios
/// are medians of the ratios within a round.
#[derive(Parser)]
#[command(bin_name = "cargo bench --bench gateway --")]
struct Options {
    /// Seconds of one measurement
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Measurements of each workload on each server
    #[arg(long, value_name = "COUNT", default_value = "3")]
    rounds: NonZeroUsize,
    /// Only these, e.g. `read,insert`
    #[arg(long, value_name = "WORKLOADS", value_delimiter = ',', value_parser = workloads())]
    only: Option<Vec<String>>,
    /// Measure this `troupe` instead of the one that cargo built
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_troupe"), hide_default_value = true)]
    binary: PathBuf,
    /// Also measure this `troupe`, with as many nodes; it runs conditional writes only if it knows
    /// them
    #[arg(long, value_name = "PATH")]
    against: Option<PathBuf>,
    /// In `clients`, also measure the wheel and the tarball in this folder
    #[arg(long, value_name = "FOLDER")]
    against_clients: Option<PathBuf>,
    /// In `clients`, the application in Rust: a build of the package `troupe-bench-application`
    #[arg(long, value_name = "PATH")]
    application: Option<PathBuf>,
    /// Also measure `read` and `set` in pipelines of each of these lengths, on every Troupe server
    /// and on Redis; at most 64 calls are in flight, as without pipelines
    #[arg(long, value_name = "CALLS", value_delimiter = ',')]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=CONNECTIONS as u64))]
    pipelines: Vec<usize>,
    /// Also measure a `garage` that is on the path, etcd and NATS, with as many nodes; without
    /// `--cluster` Redis, and with it a Troupe whose called node leads all transactions; etcd
    /// and NATS are unpacked from Debian 13's packages, and root installs Redis if it is missing
    #[arg(long = "others", conflicts_with_all = ["is_running", "stored"])]
    has_others: bool,
    /// Start this many nodes, with three replicas of everything; if nothing else is compared, also
    /// measure a single node
    #[arg(long, value_name = "NODES")]
    cluster: Option<NonZeroUsize>,
    /// Measure a node that runs already, named by `K2V_ENDPOINT` and the other variables of
    /// `k2v-cli`; if nothing else is compared, also measure a single node
    #[arg(long = "running", conflicts_with = "cluster")]
    is_running: bool,
    /// Also print the CPU time of each workload by thread name
    #[arg(long = "threads")]
    shows_threads: bool,
    /// Store this many items with random keys first, and also measure a store that starts empty
    #[arg(long, value_name = "ITEMS")]
    stored: Option<usize>,
    /// Partitions that reads and writes are spread over; ranges read a tenth as many
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(10..))]
    partitions: usize,
    /// The sizes of the clusters in `scale-out`
    #[arg(long, value_delimiter = ',', default_value = "3,6,9")]
    nodes: Vec<NonZeroUsize>,
    /// Items that `footprint` stores
    #[arg(long, value_name = "ITEMS", default_value = "800000")]
    items: NonZeroUsize,
    /// Seconds without load before `idle`, `footprint` and `scale-out` measure, and that `idle`
    /// watches; the default outlasts the wait for a checkpoint
    #[arg(long = "rest", value_name = "SECONDS", default_value_t = 12.0)]
    rest_seconds: f64,
    /// Seconds for which `sites` counts the bytes of an idle cluster, after `--rest`
    #[arg(long = "idle", value_name = "SECONDS", default_value_t = 60.0)]
    idle_seconds: f64,
    /// Deleted items in the queue of `deletions`
    #[arg(long, value_name = "ITEMS", default_value_t = 200_000)]
    deleted: usize,
    /// Jobs that stay leased during the second half of `queue`
    #[arg(long, value_name = "JOBS", default_value_t = 50_000)]
    claimed: usize,
    /// Seconds of one measurement of `cold`, `scale-out` and `users`, which have no rounds, and of
    /// a warm-up in `clients`
    #[arg(long = "span", value_name = "SECONDS", default_value_t = 5.0)]
    span_seconds: f64,
    /// Memory of a cold server in `cold`, with its page cache
    #[arg(long = "memory", value_name = "MIB", default_value_t = 400)]
    memory_mib: u64,
    /// Items that `cold` stores on a single node
    #[arg(long, value_name = "ITEMS", default_value = "4000000")]
    cold_items: NonZeroUsize,
    /// Items that `refill` stores on three nodes
    #[arg(long, value_name = "ITEMS", default_value = "1000000")]
    refill_items: NonZeroUsize,
    /// Items that `backup` stores on three nodes
    #[arg(long, value_name = "ITEMS", default_value = "2000000")]
    backup_items: NonZeroUsize,
    /// Items in the partition of `absence`
    #[arg(long, value_name = "ITEMS", default_value_t = 10_000)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(20..))]
    device_items: usize,
    /// Items in a partition; `backup`, `cold` and `refill` measure each of these
    #[arg(
        long,
        value_name = "ITEMS",
        value_delimiter = ',',
        default_value = "1000,1"
    )]
    partition_items: Vec<NonZeroUsize>,
    /// Only these attacks of `users`
    #[arg(long, value_delimiter = ',')]
    attacks: Option<Vec<users::Attack>>,
    /// The size of each attack, in percent of its connections and items
    #[arg(long, value_name = "PERCENT", default_value_t = 100)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=100))]
    attack_percent: usize,
    /// Do not measure the disk's own speed first
    #[arg(long = "no-disk-probe")]
    skips_disk_probe: bool,
    /// Be the bare server, and write its port here
    #[arg(long, value_name = "FILE", hide = true)]
    bare_server: Option<PathBuf>,
    /// Cargo passes this to every benchmark
    #[arg(long = "bench", hide = true)]
    _is_benchmark: bool,
}

impl Options {
    fn includes(&self, workload: &str) -> bool {
        self.only.is_none() || self.names(workload)
    }

    fn names(&self, workload: &str) -> bool {
        self.only.iter().flatten().any(|name| name == workload)
    }

    fn is_single(&self) -> bool {
        !self.is_running && self.cluster.is_none()
    }

    fn rest(&self) -> Duration {
        Duration::from_secs_f64(self.rest_seconds)
    }

    /// The load of one measurement over HTTP.
    fn load(&self) -> Load {
        Load {
            protocol: Protocol::Http,
            connections: CONNECTIONS,
            seconds: self.seconds,
            warm_up_seconds: (self.seconds * WARM_UP_SHARE).min(WARM_UP_SECONDS_MAX),
            pause: Duration::ZERO,
            body_bytes_min: 0,
        }
    }

    /// The load of a measurement that has no rounds.
    fn span(&self) -> Load {
        let warm_up_seconds = (self.span_seconds * WARM_UP_SHARE).min(WARM_UP_SECONDS_MAX);
        Load {
            seconds: self.span_seconds,
            warm_up_seconds,
            ..self.load()
        }
    }
}

fn workloads() -> PossibleValuesParser {
    let with_own_table = [
        (
            idle::NAME,
            "CPU time and memory of each server before it gets any load",
        ),
        (
            deletions::NAME,
            "`limit=1` behind a long run of deleted items",
        ),
        (
            transactions::COUNTER,
            "Fifty clients on one counter: `add` with ids, beside read and `If-Match`",
        ),
        (
            transactions::IDS,
            "`create` with and without idempotency keys",
        ),
        (
            transactions::QUEUE,
            "Leased takes and acknowledgements by 1, 10 and 100 workers on one queue, beside `set`",
        ),
        (
            polls::NAME,
            "Memory of waiting polls on a single node; with a cluster, only if named",
        ),
        (
            footprint::NAME,
            "Memory and disk of a single node with 30-byte keys in 3,000 partitions, also after a compaction; \
             with a cluster, only if named",
        ),
        (
            clients::NAME,
            "What one application process gets from each client, beside Redis's; needs pip and npm; only if named",
        ),
        (
            scale_out::NAME,
            "Growing clusters whose nodes each get the same share of a core; needs root; only if named",
        ),
        (
            cold::NAME,
            "A single node whose store is larger than its memory; only if named",
        ),
        (
            refill::NAME,
            "A start of three nodes, and how fast they fill one that was emptied; only if named",
        ),
        (
            backup::NAME,
            "Backups of three nodes, beside `k2v-cli export`; only if named",
        ),
        (
            absence::NAME,
            "What a device downloads after its cursor has expired; only if named",
        ),
        (
            SITES,
            "Round trips and idle bytes of three nodes that are 100 ms apart; needs root; only if named",
        ),
        (
            users::NAME,
            "What a user notices of attacks by other users of its key; only if named",
        ),
        (
            postgres::NAME,
            "The load of `queue` on a single PostgreSQL, with `SKIP LOCKED`; only if named",
        ),
    ];
    let rows = Workload::value_variants()
        .iter()
        .filter_map(Workload::to_possible_value);
    PossibleValuesParser::new(
        rows.chain(with_own_table.map(|(name, help)| PossibleValue::new(name).help(help))),
    )
}

fn main() {
    let options = Options::parse();
    if let Some(port_file) = &options.bare_server {
        return bare::serve(port_file);
    }
    // The folder outlives every server, also when a panic unwinds.
    let folder = tempfile::tempdir().expect("a temporary folder").keep();
    let _removal = Cleanup::of(r#"rm -rf --one-file-system "$1""#, &folder);
    tempfile::env::override_temp_dir(&folder)
        .expect("nothing else has chosen the temporary folder");
    if !options.skips_disk_probe {
        disk::probe(&folder).expect("the disk can be written to");
    }
    let apart = [
        absence::NAME,
        backup::NAME,
        clients::NAME,
        cold::NAME,
        footprint::NAME,
        polls::NAME,
        postgres::NAME,
        refill::NAME,
        scale_out::NAME,
        SITES,
        users::NAME,
    ];
    if options
        .only
        .as_ref()
        .is_none_or(|only| only.iter().any(|name| !apart.contains(&name.as_str())))
    {
        compare(&options, &folder);
    }
    let includes = |name| options.includes(name) && (options.is_single() || options.only.is_some());
    if includes(polls::NAME) {
        polls::print(&options);
    }
    if includes(footprint::NAME) {
        footprint::print(&options);
    }
    if options.names(clients::NAME) {
        clients::print(&options, &folder);
    }
    if options.names(scale_out::NAME) {
        scale_out::print(&options, &folder);
    }
    if options.names(cold::NAME) {
        cold::print(&options);
    }
    if options.names(backup::NAME) {
        backup::print(&options);
    }
    if options.names(absence::NAME) {
        absence::print(&options);
    }
    if options.names(refill::NAME) {
        refill::print(&options);
    }
    #[cfg(target_os = "linux")]
    if options.names(SITES) {
        sites::print(&options, &folder);
    }
    if options.names(users::NAME) {
        users::print(&options);
    }
    if options.names(postgres::NAME) {
        postgres::print(&options, &folder);
    }
}

/// Starts all contestants, and prints the tables that they share.
fn compare(options: &Options, folder: &Path) {
    let start = |binary: &Path| match options.cluster {
        Some(nodes) => node::start_cluster(binary, nodes.get()),
        None => node::start(Home::for_build(binary)),
    };
    let own = if options.is_running {
        node::running()
    } else {
        start(&options.binary)
    };
    if !options.is_running {
        println!(
            "A node with an empty data directory is ready after {:.0} ms.\n",
            own.ready_after.as_secs_f64() * 1000.0
        );
    }
    let mut nodes: Vec<(&str, Node)> = Vec::new();
    nodes.extend(
        options
            .against
            .iter()
            .map(|binary| (OTHER_BUILD, start(binary))),
    );
    if let Some(items) = options.stored {
        for node in std::iter::once(&own).chain(nodes.iter().map(|(_, node)| node)) {
            k2v::store(
                &node.client(),
                (0..items.div_ceil(BATCH)).map(|n| workload::filling(options.partitions, n)),
            );
            node.server.await_quiet(options.rest_seconds);
        }
        nodes.push(("empty store", start(&options.binary)));
    }
    if nodes.is_empty() && !options.has_others && !options.is_single() {
        nodes.push(("single node", node::start(Home::for_build(&options.binary))));
    }
    let others = options.has_others.then(|| Others::start(options, folder));
    let led_nodes = options.cluster.filter(|_| options.has_others);
    let leader = led_nodes.map(|nodes| node::start_led_cluster(&options.binary, nodes.get()));
    let bare = bare::start(folder);

    let mut contestants = vec![
        Contestant::of_node("Troupe", &own),
        Contestant::new("bare actix-web", &bare, Api::Bare(&own)),
    ];
    contestants.extend(
        nodes
            .iter()
            .map(|(name, node)| Contestant::of_node(name, node)),
    );
    if let Some(node) = &leader {
        let name = "Troupe, called at its leader";
        contestants.push(Contestant::new(name, &node.server, Api::Leader(node)));
    }
    contestants.extend(others.iter().flat_map(Others::contestants));
    if options.includes(idle::NAME) {
        idle::print(options, &contestants);
    }

    let mut pipelined = Vec::new();
    for &calls in &options.pipelines {
        pipelined.extend(contestants.iter().filter_map(|one| one.pipelined(calls)));
    }
    contestants.extend(pipelined);
    table::print(options, &contestants);
    if options.includes(deletions::NAME) {
        deletions::print(options, &own);
    }
    transactions::print(options, &own);
}
