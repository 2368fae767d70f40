//! Measures the throughput that one application process gets from each Troupe client, compared with
//! the usual Redis clients.
//!
//! An application is a process with one client. Its arguments are the client's name (`troupe`,
//! `redis` or `fetch`), the number of partitions and the number of items. The environment variables
//! of `troupe dev` and `REDIS_URL` name the servers. The application responds to each line of its
//! input with one line:
//!
//! | command | the application | response |
//! |---|---|---|
//! | `get 64 0.5`, or `set` | makes 64 calls at a time for 0.5 s | the number of calls |
//! | `address` | serves pages (only Node.js) | their address |
//!
//! The application cycles through the items, and exits if a call fails or reads an unexpected
//! value.

mod packages;

use crate::load::{Load, Order, median, send_all};
use crate::node::{self, Node};
use crate::response::Protocol;
use crate::server::Server;
use crate::workload::{BATCH, CONNECTIONS, Key, Operation, VALUE};
use crate::{OTHER_BUILD, Options, debian, k2v, redis};
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::str::FromStr;
use std::time::Instant;
use troupe_harness::{Home, Process, unconfigured};

/// The name for `--only`.
pub(crate) const NAME: &str = "clients";

const PARTITION_ITEMS: usize = 20;

/// The applications that Troupe's is compared with, in the order of their columns.
const COMPETITORS: [&str; 3] = ["Redis", "fetch", OTHER_BUILD];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Runtime {
    NodeJs,
    Asyncio,
    Python,
    Rust,
    RustOnTwoThreads,
}

/// A row of the table. Calls come this many at a time.
#[derive(Clone, Copy)]
enum Task {
    Get(usize),
    Set(usize),
    /// The load generator asks for pages. Each reads an item, and every tenth also writes it.
    Pages,
}

struct Stores {
    node: Node,
    redis: Server,
    partitions: usize,
}

struct Application {
    name: &'static str,
    process: Server,
    commands: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

/// One task of one application in one round.
struct Sample {
    per_second: f64,
    /// The CPU time of all the application's threads per call or page, in microseconds.
    micros: f64,
}

/// Prints a table with a row for each task of each runtime.
pub(crate) fn print(options: &Options, folder: &Path) {
    let Some(in_rust) = &options.application else {
        return println!("skipped: the clients: name the one in Rust with `--application`\n");
    };
    if !debian::provide(redis::PACKAGE, redis::BINARY) {
        return;
    }
    let folder = folder.join(NAME);
    let own = folder.join("own");
    let other = folder.join("other");
    if let Err(reason) = packages::install_checkout(&own) {
        return println!("skipped: the clients: {reason}\n");
    }
    if let Some(release) = &options.against_clients {
        packages::install(release, &other).expect("the other build's clients can be installed");
    }
    let stores = Stores::start(options, &folder);

    print_head();
    for runtime in Runtime::ALL {
        let start = |name, client, installed: &Path| {
            Application::start(
                name,
                runtime.command(installed, in_rust).arg(client),
                &stores,
            )
        };
        let mut applications = vec![
            start("Troupe", "troupe", &own),
            start("Redis", "redis", &own),
        ];
        if runtime == Runtime::NodeJs {
            applications.push(start("fetch", "fetch", &own));
        }
        if runtime.is_packaged() && options.against_clients.is_some() {
            applications.push(start(OTHER_BUILD, "troupe", &other));
        }

        for &task in runtime.tasks() {
            let series = measure(task, &mut applications, &stores, options);
            println!(
                "| {}, {} | {} |",
                runtime.name(),
                task.name(),
                cells(&series).join(" | ")
            );
        }
    }
    println!("\nµs are the application's CPU time for one call or page.\n");
}

/// The names of the applications that can do the task, each with a sample for each round.
fn measure(
    task: Task,
    applications: &mut [Application],
    stores: &Stores,
    options: &Options,
) -> Vec<(&'static str, Vec<Sample>)> {
    let mut able: Vec<_> = applications
        .iter_mut()
        .filter(|one| one.can_do(task))
        .collect();
    let run = |application: &mut Application, seconds| {
        let sample = application.run(task, seconds, options);
        // Deferred work, such as a checkpoint, must not slow the next application.
        stores.node.server.await_quiet(options.rest_seconds);
        sample
    };

    // Connections are opened, and Node.js compiles its hot code.
    for application in &mut able {
        run(application, options.span_seconds);
    }

    let mut series: Vec<_> = able.iter().map(|one| (one.name, Vec::new())).collect();
    for round in 0..options.rounds.get() {
        // Each round begins with another application.
        for turn in 0..able.len() {
            let at = (round + turn) % able.len();
            series[at].1.push(run(able[at], options.seconds));
        }
    }
    series
}

fn print_head() {
    let mut head = "| one process | Troupe /s | Troupe µs |".to_owned();
    for name in COMPETITORS {
        head += &format!(" {name} /s | {name} µs | rate ÷ {name} | µs ÷ {name} |");
    }
    println!("{head}\n|{}", "---|".repeat(head.matches('|').count() - 1));
}

/// Troupe's series is the first. A ratio is the median of the ratios within each round.
fn cells(series: &[(&str, Vec<Sample>)]) -> Vec<String> {
    let figures: [fn(&Sample) -> f64; 2] = [|one| one.per_second, |one| one.micros];
    let (_, own) = &series[0];
    let medians = |samples: &[Sample]| {
        figures.map(|figure| format!("{:.0}", median(samples.iter().map(figure))))
    };
    let ratios = |competitor: &[Sample]| {
        figures.map(|figure| {
            let rounds = own.iter().zip(competitor);
            format!(
                "{:.2}",
                median(rounds.map(|(own, competitor)| figure(own) / figure(competitor)))
            )
        })
    };

    let mut cells = medians(own).to_vec();
    for competitor in COMPETITORS {
        let found = series.iter().find(|(name, _)| *name == competitor);
        let samples = found.map(|(_, samples)| samples.as_slice());
        cells.extend(samples.map_or_default(medians));
        cells.extend(samples.map_or_default(ratios));
    }
    cells
}

/// Each application names its items in this way.
fn key(item: usize, partitions: usize) -> Key {
    Key {
        partition: format!("p{}", item % partitions),
        sort: format!("k{item}"),
    }
}

impl Runtime {
    const ALL: [Runtime; 5] = [
        Runtime::NodeJs,
        Runtime::Asyncio,
        Runtime::Python,
        Runtime::Rust,
        Runtime::RustOnTwoThreads,
    ];

    fn name(self) -> &'static str {
        match self {
            Runtime::NodeJs => "Node.js",
            Runtime::Asyncio => "asyncio",
            Runtime::Python => "Python",
            Runtime::Rust => "Rust",
            Runtime::RustOnTwoThreads => "Rust on two threads",
        }
    }

    /// Whether its client is installed from the files of a release.
    fn is_packaged(self) -> bool {
        matches!(self, Runtime::NodeJs | Runtime::Asyncio | Runtime::Python)
    }

    fn tasks(self) -> &'static [Task] {
        use Task::{Get, Pages, Set};
        match self {
            Runtime::NodeJs => &[Get(CONNECTIONS), Set(CONNECTIONS), Pages, Get(1), Set(1)],
            Runtime::Asyncio | Runtime::Rust => {
                &[Get(CONNECTIONS), Set(CONNECTIONS), Get(1), Set(1)]
            }
            Runtime::Python => &[Get(1), Set(1)],
            Runtime::RustOnTwoThreads => &[Get(CONNECTIONS), Set(CONNECTIONS)],
        }
    }

    fn command(self, installed: &Path, in_rust: &Path) -> Command {
        let rust = |threads| {
            let mut command = unconfigured(in_rust);
            command.arg(threads);
            command
        };
        match self {
            Runtime::NodeJs => packages::node(installed),
            Runtime::Asyncio => packages::python(installed, "asyncio"),
            Runtime::Python => packages::python(installed, "blocking"),
            Runtime::Rust => rust("1"),
            Runtime::RustOnTwoThreads => rust("2"),
        }
    }
}

impl Task {
    fn name(self) -> String {
        match self {
            Task::Get(at_once) => format!("{at_once} at a time: `get`"),
            Task::Set(at_once) => format!("{at_once} at a time: `set`"),
            Task::Pages => format!("{CONNECTIONS} at a time: pages"),
        }
    }
}

impl Stores {
    /// Starts a node and Redis, and stores the items in both.
    fn start(options: &Options, folder: &Path) -> Stores {
        let node = node::start(Home::for_build(&options.binary));
        let redis = redis::start(&folder.join("redis"));

        let partitions = options.partitions;
        let keys: Vec<_> = (0..partitions * PARTITION_ITEMS)
            .map(|item| key(item, partitions))
            .collect();
        let batches = keys
            .chunks(BATCH)
            .map(|keys| Operation::Batch(keys.to_vec()));
        k2v::store(&node.client(), batches.clone());
        let requests = batches.map(|batch| redis::request(&batch, &VALUE));
        send_all(redis.address, Protocol::Resp, requests);
        Stores {
            node,
            redis,
            partitions,
        }
    }
}

impl Application {
    fn start(name: &'static str, command: &mut Command, stores: &Stores) -> Application {
        let node = stores.node.started.as_ref();
        command
            .arg(stores.partitions.to_string())
            .arg((stores.partitions * PARTITION_ITEMS).to_string())
            .envs(&node.expect("the benchmark started it").exports)
            .env("REDIS_URL", format!("redis://{}", stores.redis.address));

        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let output = process.child.stdout.take().expect("its output is piped");
        Application {
            name,
            commands: process.child.stdin.take().expect("its input is piped"),
            answers: BufReader::new(output).lines(),
            process: Server::of(stores.node.server.address, vec![process]),
        }
    }

    fn can_do(&self, task: Task) -> bool {
        self.name != "fetch" || matches!(task, Task::Get(_))
    }

    fn run(&mut self, task: Task, seconds: f64, options: &Options) -> Sample {
        let clocks = self.process.clocks();
        let begun = Instant::now();
        let count = match task {
            Task::Get(at_once) => self.ask(&format!("get {at_once} {seconds}")),
            Task::Set(at_once) => self.ask(&format!("set {at_once} {seconds}")),
            Task::Pages => {
                let load = Load {
                    seconds,
                    warm_up_seconds: 0.0,
                    ..options.load()
                };
                let page = b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n".to_vec();
                load.run(self.ask("address"), &[page], Order::Repeated)
                    .requests
            }
        };
        Sample {
            per_second: count as f64 / begun.elapsed().as_secs_f64(),
            micros: 1e6 * self.process.time_since(&clocks).seconds() / count as f64,
        }
    }

    fn ask<T: FromStr>(&mut self, command: &str) -> T {
        writeln!(self.commands, "{command}").expect("the application runs");
        let answer = self.answers.next().and_then(|line| line.ok()?.parse().ok());
        answer.unwrap_or_else(|| panic!("the application for {} fails at `{command}`", self.name))
    }
}
