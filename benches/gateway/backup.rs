//! Measures full and incremental backups, a restore, and the cost of a continuous backup to
//! writers, on three nodes.

use crate::files::MIB;
use crate::load::{Load, Measured, median, send_all};
use crate::response::Protocol;
use crate::server::Server;
use crate::shape::Shape;
use crate::workload::{Key, VALUE};
use crate::{Options, k2v, node};
use std::cell::Cell;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use troupe_harness::memory::Watch;
use troupe_harness::{BUCKET, Cluster, Home, base64, unconfigured, wait_within};

/// The name for `--only`.
pub(crate) const NAME: &str = "backup";

const NODES: usize = 3;
const BATCH_ITEMS: usize = 1000;

/// Prints a table for each size of partitions.
pub(crate) fn print(options: &Options) {
    for partition_items in &options.partition_items {
        let shape = Shape {
            items: options.backup_items.get(),
            partition_items: partition_items.get(),
        };
        shape.print_head("backups of three nodes");
        let mut cluster = node::with_environment(|environment| {
            Cluster::start_at_once(&options.binary, NODES, "", environment)
        });
        let home = Home::new();
        let repository = home.path().join("backups").display().to_string();
        store(&cluster, options, (0..shape.items).map(|n| shape.key(n)));
        print_commands(&cluster, options, shape, &repository);
        print_continuous(&mut cluster, options, shape, &repository);
    }
}

fn print_commands(cluster: &Cluster, options: &Options, shape: Shape, repository: &str) {
    let client = cluster.client(0);
    let mut export = unconfigured(&options.binary.with_file_name("k2v-cli"));
    export
        .arg("export")
        .stdout(Stdio::null())
        .env("K2V_ENDPOINT", format!("http://{}", client.addr))
        .envs([
            ("K2V_BUCKET", BUCKET),
            ("AWS_ACCESS_KEY_ID", &client.credentials.key_id),
            ("AWS_SECRET_ACCESS_KEY", &client.credentials.secret),
        ]);
    let (exported, ..) = measure(&mut export);
    let backup = |arguments: &[&str]| {
        measure(
            cluster.members[0]
                .cli
                .command(&["-o", "json", "backup"])
                .args(arguments)
                .arg(repository)
                .stdout(Stdio::piped()),
        )
    };
    let (seconds, mib, full) = backup(&["create"]);
    assert!(
        full >= (shape.items * VALUE.len()) as f64,
        "the backup has only {full} bytes"
    );
    println!(
        "| `k2v-cli export` ÷ a full backup | {exported:.1} ÷ {seconds:.1} s | {:.1} |",
        exported / seconds
    );
    println!(
        "| memory of the command | {:.0} MiB uploaded | {mib:.0} MiB |",
        full / MIB
    );
    for (place, run_items) in [("in few partitions", BATCH_ITEMS), ("scattered", 1)] {
        store(
            cluster,
            options,
            (0..shape.items)
                .filter(|n| n / run_items % 100 == 0)
                .map(|n| shape.key(n)),
        );
        let (seconds, _, bytes) = backup(&["create"]);
        println!(
            "| bytes after 1 % has changed, {place} | {seconds:.1} s | {:.1} % |",
            100.0 * bytes / full
        );
    }
    let (seconds, mib, _) = backup(&["restore", "--bucket", BUCKET, "--into", "copy", "--yes"]);
    println!("| memory of a restore into a new bucket | {seconds:.1} s | {mib:.0} MiB |");
}

/// The third node is restarted with and without the setting, in turns. Clients use the first.
fn print_continuous(cluster: &mut Cluster, options: &Options, shape: Shape, repository: &str) {
    let mut ratios = Vec::new();
    let mut lag_s = 0.0_f64;
    let mut rates = [0.0; 3];
    let mut memory_kib = 0;
    for _ in 0..options.rounds.get() {
        for is_shipping in [false, true] {
            cluster.stop(2);
            cluster.start_node_under(
                2,
                &[(
                    "TROUPE_BACKUP__REPOSITORY",
                    if is_shipping { repository } else { "" },
                )],
            );
            let admin = cluster.admin(2);
            let lag = || {
                admin.metrics().lines().find_map(|line| {
                    line.strip_prefix("troupe_backup_lag_seconds ")?
                        .parse::<f64>()
                        .ok()
                })
            };
            wait_within(Duration::from_secs(3600), "the scan ends", || {
                (lag().is_some() == is_shipping)
                    .then_some(())
                    .ok_or_else(String::new)
            });
            rest(cluster, options);
            rates[usize::from(is_shipping)] =
                insert(cluster.client(0), shape, options.span(), f64::INFINITY).per_second;
            if is_shipping {
                rest(cluster, options);
                let client = cluster.client(0);
                let load = options.span();
                let watch = Watch::begin(cluster.node(2).pid());
                let writers = std::thread::spawn(move || {
                    insert(client, shape, load, rates[0] / 2.0).per_second
                });
                while !writers.is_finished() {
                    lag_s = lag_s.max(lag().unwrap_or(f64::INFINITY));
                    std::thread::sleep(Duration::from_millis(250));
                }
                rates[2] = writers.join().expect("the load ends");
                memory_kib = memory_kib.max(watch.peak_kib());
            }
        }
        ratios.push(rates[1] / rates[0]);
    }
    println!(
        "| highest rate of inserts, with ÷ without a continuous backup | {ratios:.2?} | {:.2} |",
        median(ratios.iter().copied())
    );
    println!(
        "| a continuous backup's highest lag, at half the load | {:.0} of {:.0} inserts/s | {lag_s:.1} s |",
        rates[2], rates[0]
    );
    println!(
        "| memory of the whole node that uploads it | | {} MiB |\n",
        memory_kib >> 10
    );
}

fn insert(client: troupe_harness::Client, shape: Shape, load: Load, per_second: f64) -> Measured {
    let addr = client.addr;
    let client = k2v::Client::of(client);
    let next = Cell::new(tokio::time::Instant::now());
    load.drive(addr, &async |connection| {
        if per_second.is_finite() {
            tokio::time::sleep_until(
                next.replace(next.get() + Duration::from_secs_f64(1.0 / per_second.max(100.0))),
            )
            .await;
        }
        connection
            .call(&client.request(&shape.random_insert(), &random_value()), 0)
            .await
            .map(drop)
    })
}

/// Adds a value that does not compress to each key.
fn store(cluster: &Cluster, options: &Options, mut keys: impl Iterator<Item = Key>) {
    let item = |Key { partition, sort }| {
        format!(
            r#"{{"pk":"{partition}","sk":"{sort}","v":"{}"}}"#,
            base64(random_value())
        )
    };
    let batches = std::iter::from_fn(|| {
        let items: Vec<String> = keys.by_ref().take(BATCH_ITEMS).map(item).collect();
        (!items.is_empty())
            .then(|| k2v::Client::of(cluster.client(0)).on_bucket("POST", &items.join(",")))
    });
    send_all(cluster.members[0].k2v_addr, Protocol::Http, batches);
    rest(cluster, options);
}

fn random_value() -> [u8; VALUE.len()] {
    let mut value = VALUE;
    rand::fill(&mut value[..]);
    value
}

fn rest(cluster: &Cluster, options: &Options) {
    let mut server = Server::of(cluster.members[0].k2v_addr, Vec::new());
    server
        .pids
        .extend((0..NODES).map(|at| cluster.node(at).pid()));
    server.await_quiet(options.rest_seconds);
}

/// Returns a command's seconds, its most memory in MiB, and the bytes that it reports as uploaded.
fn measure(command: &mut Command) -> (f64, f64, f64) {
    let begun = Instant::now();
    let child = command.stderr(Stdio::piped()).spawn();
    let child = child.unwrap_or_else(|error| {
        panic!("{command:?}: {error}. `cargo build --profile dist` builds both binaries")
    });
    let watch = Watch::begin(child.id());
    let output = child.wait_with_output().expect("the command ends");
    assert!(output.status.success(), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (
        begun.elapsed().as_secs_f64(),
        watch.peak_kib() as f64 / 1024.0,
        report["uploadedBytes"].as_f64().unwrap_or_default(),
    )
}
