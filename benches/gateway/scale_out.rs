//! Measures whether throughput grows with the number of nodes. Each node is limited to the same
//! share of a core, which simulates a separate machine.

use crate::cgroup::CpuLimit;
use crate::load::{Load, Measured, send_all};
use crate::response::Protocol;
use crate::server::Server;
use crate::workload::{CONNECTIONS, Operation, VALUE, Workload};
use crate::{Options, etcd, k2v, node};
use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;
use troupe_harness::Cluster;

/// The name for `--only`.
pub(crate) const NAME: &str = "scale-out";

/// Nine nodes with this share leave the load generator enough of two cores.
const CORE_SHARE: f64 = 0.15;
/// The threads that a node would start on a machine with one core.
const TROUPE_THREADS: [(&str, &str); 2] =
    [("TROUPE_HTTP_WORKERS", "1"), ("TROUPE_SHARD_WORKERS", "1")];
const ETCD_THREADS: [(&str, &str); 1] = [("GOMAXPROCS", "1")];

/// A cluster whose nodes are limited to their shares.
struct Capped<'o> {
    options: &'o Options,
    nodes: Vec<Server>,
    /// The operations of all measurements so far, so that each write has a new key.
    operations: Cell<usize>,
}

/// One workload on one cluster.
struct Figure {
    row: String,
    load: Measured,
    /// How much of its share each node has used, in ascending order.
    used_percents: Vec<f64>,
}

/// Prints the rates, and how much of their shares the nodes have used.
pub(crate) fn print(options: &Options, folder: &Path) {
    let sizes = options.nodes.iter().map(|nodes| nodes.get());
    let largest = sizes.clone().max().unwrap_or_default();
    let limits = (0..largest).map(|at| CpuLimit::new(at, CORE_SHARE));
    let limits: Vec<_> = match limits.collect() {
        Ok(limits) => limits,
        Err(reason) => return println!("skipped: growing clusters: {reason}\n"),
    };
    let has_etcd = options.has_others && etcd::BINARY.provide();

    let mut columns = Vec::new();
    for (at, nodes) in sizes.enumerate() {
        let mut figures = measure_troupe(options, &limits[..nodes]);
        if has_etcd {
            let folder = folder.join(format!("{NAME}-{at}"));
            figures.extend(measure_etcd(options, &limits[..nodes], &folder));
        }
        columns.push(figures);
    }

    let title = format!(
        "calls/s, with {:.0} % of a core for each node",
        100.0 * CORE_SHARE
    );
    print_table(&title, &columns, |Figure { load, .. }, first| {
        let ratio = load.per_second / first.load.per_second;
        format!("{:.0}, {ratio:.1} ×{}", load.per_second, load.failures)
    });
    print_table(
        "share used, by the idlest and the busiest node",
        &columns,
        |figure, _| {
            let used = &figure.used_percents;
            format!("{:.0} to {:.0} %", used[0], used[used.len() - 1])
        },
    );
}

/// `cell` gets a figure, and the first one of its row.
fn print_table(title: &str, columns: &[Vec<Figure>], cell: impl Fn(&Figure, &Figure) -> String) {
    let sizes: Vec<_> = columns
        .iter()
        .map(|column| format!("{} nodes", column[0].used_percents.len()))
        .collect();
    println!("| {title} | {} |", sizes.join(" | "));
    println!("|---|{}", "---|".repeat(columns.len()));

    for (at, first) in columns[0].iter().enumerate() {
        let cells: Vec<_> = columns
            .iter()
            .map(|column| cell(&column[at], first))
            .collect();
        println!("| {} | {} |", first.row, cells.join(" | "));
    }
    println!();
}

/// The load goes to all nodes alike, as through a load balancer.
fn measure_troupe(options: &Options, limits: &[CpuLimit]) -> Vec<Figure> {
    let all = 0..limits.len();
    let cluster = node::with_environment(|environment| {
        let environment = [environment, &TROUPE_THREADS].concat();
        Cluster::start_at_once(&options.binary, limits.len(), "", &environment)
    });
    let addresses = cluster.k2v_addrs();
    let stored = Workload::Read.stored(options.partitions);
    k2v::store(&cluster.client(0), stored.into_iter());

    // A shard's first transaction costs more, because it takes a ballot. These are of another round
    // than the measured ones, and so have other keys.
    let first_sets =
        (0..options.partitions).map(|n| Workload::Set.operation(options.partitions, 1, n));
    k2v::store(&cluster.client(0), first_sets);

    let pids: Vec<_> = all.clone().map(|at| cluster.node(at).pid()).collect();
    let capped = Capped::new(options, &addresses, &pids, limits);
    let measure = |workload| {
        let clients: Vec<_> = all
            .clone()
            .map(|at| k2v::Client::of(cluster.client(at)))
            .collect();
        let render = |at: usize, operation: &Operation| clients[at].request(operation, &VALUE);
        capped.measure("Troupe", workload, Protocol::Http, &addresses, render)
    };
    [Workload::Read, Workload::Insert, Workload::Set]
        .map(measure)
        .into()
}

/// The load goes to the leader, and then to all members alike. The higher rate counts.
fn measure_etcd(options: &Options, limits: &[CpuLimit], folder: &Path) -> Vec<Figure> {
    let (server, members) = etcd::start(limits.len(), &ETCD_THREADS, folder).expect("etcd starts");
    let render = |_: usize, operation: &Operation| etcd::request(0, operation, &VALUE);
    let stored = Workload::Read.stored(options.partitions);
    let requests = stored.iter().map(|batch| render(0, batch));
    send_all(server.address, Protocol::Grpc { channels: 1 }, requests);

    let capped = Capped::new(options, &members, &server.pids, limits);
    let measure = |workload| {
        let [at_leader, at_all] = [&[server.address][..], &members].map(|targets| {
            let channels = targets.len();
            capped.measure(
                "etcd",
                workload,
                Protocol::Grpc { channels },
                targets,
                render,
            )
        });
        std::cmp::max_by(at_leader, at_all, |a, b| {
            a.load.per_second.total_cmp(&b.load.per_second)
        })
    };
    [Workload::Read, Workload::Set].map(measure).into()
}

impl<'o> Capped<'o> {
    /// Lets the nodes finish their work at full speed, and then limits them.
    fn new(
        options: &'o Options,
        addresses: &[SocketAddr],
        pids: &[u32],
        limits: &[CpuLimit],
    ) -> Capped<'o> {
        std::thread::sleep(options.rest());
        let mut nodes = Vec::new();
        for ((&address, &pid), limit) in addresses.iter().zip(pids).zip(limits) {
            let mut node = Server::of(address, Vec::new());
            node.pids.push(pid);
            node.await_quiet(options.rest_seconds);
            limit.apply_to(pid);
            nodes.push(node);
        }
        Capped {
            options,
            nodes,
            operations: Cell::new(0),
        }
    }

    /// Makes [`CONNECTIONS`] calls at a time for each node. `render` gets the place of a request's
    /// target among `targets`.
    fn measure(
        &self,
        store: &str,
        workload: Workload,
        protocol: Protocol,
        targets: &[SocketAddr],
        render: impl Fn(usize, &Operation) -> Vec<u8>,
    ) -> Figure {
        let load = Load {
            protocol,
            connections: CONNECTIONS * self.nodes.len(),
            ..self.options.span()
        };
        let clocks: Vec<_> = self.nodes.iter().map(Server::clocks).collect();
        let begun = Instant::now();
        let load = load.drive_all(targets, &async |connection| {
            let n = self.operations.replace(self.operations.get() + 1);
            let operation = workload.operation(self.options.partitions, 0, n);
            let request = render(connection.number % targets.len(), &operation);
            connection
                .call(&request, workload.body_bytes_min())
                .await
                .map(drop)
        });

        let allowed_seconds = CORE_SHARE * begun.elapsed().as_secs_f64();
        let mut used_percents: Vec<_> = std::iter::zip(&self.nodes, &clocks)
            .map(|(node, before)| 100.0 * node.time_since(before).seconds() / allowed_seconds)
            .collect();
        used_percents.sort_by(f64::total_cmp);
        Figure {
            row: format!("{store}: {}", workload.name()),
            load,
            used_percents,
        }
    }
}
