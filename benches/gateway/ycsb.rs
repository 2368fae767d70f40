//! The core workloads of YCSB: Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", SoCC 2010.
//!
//! `docs/design/performance.md` says how its records and operations map to K2V, etcd and Redis.

use crate::cgroup::MemoryLimit;
use crate::contestant::{Api, Contestant, Renderer};
use crate::files::{self, MIB};
use crate::load::{Connection, Load, Measured, Uncounted, send_all};
use crate::server::{Server, proc_number};
use crate::workload::{BATCH, Key, Operation, hashed, scrambled};
use crate::zipfian::Zipfian;
use crate::{Options, debian, etcd, k2v, node, redis};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;
use troupe_harness::Home;

/// The name for `--only`.
pub(crate) const NAME: &str = "ycsb";

/// Ten fields of 100 bytes, as one value.
const RECORD: [u8; 1000] = [b'r'; 1000];
const SCAN_RECORDS_MAX: usize = 100;
/// YCSB's scrambled Zipfian distribution draws one of this many ranks, and hashes it to a record.
const SCRAMBLED_RANKS: u64 = 10_000_000_000;
/// A prime above any number of records, so multiplying by it permutes them.
const SCATTER: u128 = 0x9e37_79b9_7f4a_7c55;
/// The records of a batch that fills Troupe. A transaction of etcd takes only [`BATCH`].
const K2V_BATCH: usize = 1000;
/// A store counts as in memory if it takes at most this share of the machine's available memory.
const MEMORY_SHARE_MAX: f64 = 0.5;
/// With its default of 100,000, etcd would hold all batches of the filling in memory, and replay them at a start.
const ETCD_SETTINGS: &str = "export ETCD_SNAPSHOT_COUNT=10000";

/// In the order that YCSB recommends: those that insert come last.
const WORKLOADS: [Workload; 6] = [
    Workload { name: "A: 50 % updates", usual: Step::Read, other: Step::Update, other_share: 0.5 },
    Workload { name: "B: 5 % updates", usual: Step::Read, other: Step::Update, other_share: 0.05 },
    Workload { name: "C: only reads", usual: Step::Read, other: Step::Read, other_share: 0.0 },
    Workload { name: "F: 50 % read and write", usual: Step::Read, other: Step::Modify, other_share: 0.5 },
    Workload {
        name: "D: reads of new records",
        usual: Step::ReadLatest,
        other: Step::Insert,
        other_share: 0.05,
    },
    Workload { name: "E: short scans", usual: Step::Scan, other: Step::SortedInsert, other_share: 0.05 },
];

struct Workload {
    name: &'static str,
    usual: Step,
    other: Step,
    other_share: f64,
}

/// What YCSB counts as one operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Read,
    ReadLatest,
    Update,
    /// Read, modify, write.
    Modify,
    Insert,
    SortedInsert,
    Scan,
}

/// The records of one server, numbered in the order of their insertion.
struct Records {
    loaded: usize,
    partition_records: usize,
    /// The number of the next insert.
    next: Cell<usize>,
    /// Inserts in flight. Reads stay below the first of them.
    unacknowledged: RefCell<BTreeSet<usize>>,
    popularity: Zipfian,
    age: Zipfian,
}

/// Prints a table for stores in memory, and one for cold stores.
pub(crate) fn print(options: &Options, folder: &Path) {
    let own_records = Records::new(options);
    let etcd_records = Records::new(options);
    let node = node::start(Home::for_build(&options.program));
    own_records.load(&Contestant::of_node("Troupe", &node));
    let home = node.stop();
    let own_folder = home.path().to_owned();
    let store_bytes = files::data_bytes(&own_folder);
    println!("Troupe's store takes {:.0} MiB.\n", store_bytes / MIB);

    let etcd_folder = folder.join("ycsb-etcd");
    let provides = |package, program| options.has_others && debian::provide(package, program);
    let etcd = provides(etcd::PACKAGE, etcd::PROGRAM).then(|| {
        let server = etcd::start(1, &etcd_folder, ETCD_SETTINGS).expect("etcd starts");
        etcd_records.load(&of_etcd(&server));
        server
    });

    let home = if store_bytes > MEMORY_SHARE_MAX * 1024.0 * proc_number("/proc/meminfo", "MemAvailable:") {
        println!("skipped: YCSB in memory: the store is too large for this machine's memory\n");
        home
    } else {
        let redis =
            provides(redis::PACKAGE, redis::PROGRAM).then(|| redis::start(&folder.join("ycsb-redis")));
        let redis_records = Records::new(options);
        let redis = redis
            .iter()
            .map(|server| (Contestant { name: "Redis", server, api: Api::Redis }, &redis_records));
        let node = node::start(home);
        let mut all = vec![(Contestant::of_node("Troupe", &node), &own_records)];
        all.extend(etcd.iter().map(|server| (of_etcd(server), &etcd_records)));
        all.extend(redis.inspect(|(redis, records)| records.load(redis)));
        // Some machines reclaim pages that stay idle while the other servers are filled.
        files::preload(&own_folder);
        if etcd.is_some() {
            files::preload(&etcd_folder);
        }
        print_table(options, "in memory", &all);
        node.stop()
    };

    let has_etcd = etcd.map(drop).is_some();
    // Each server has a limit of its own.
    let limit = |name| files::require_disk().and_then(|()| MemoryLimit::new(name, options.memory_mib));
    let (own_limit, etcd_limit) = match (limit("troupe"), limit("etcd")) {
        (Ok(own), Ok(etcd)) => (own, etcd),
        (Err(reason), _) | (_, Err(reason)) => return println!("skipped: YCSB on a cold store: {reason}\n"),
    };
    let etcd = has_etcd.then(|| start_cold_etcd(&etcd_folder, &etcd_limit)).flatten();
    files::evict(home.path());
    let node = node::start_within(home, &own_limit);
    println!("Troupe serves {:.1} s after a cold start.\n", node.ready_after.as_secs_f64());
    let mut all = vec![(Contestant::of_node("Troupe", &node), &own_records)];
    all.extend(etcd.iter().map(|server| (of_etcd(server), &etcd_records)));
    print_table(options, &format!("cold in {} MiB", options.memory_mib), &all);
}

fn of_etcd(server: &Server) -> Contestant<'_> {
    Contestant { name: "etcd", server, api: Api::Etcd }
}

fn start_cold_etcd(folder: &Path, limit: &MemoryLimit) -> Option<Server> {
    files::evict(folder);
    let started = etcd::start(1, folder, &format!("{ETCD_SETTINGS}; {}", limit.entry()));
    started.inspect_err(|reason| println!("skipped: a cold etcd: {reason}\n")).ok()
}

fn print_table(options: &Options, state: &str, all: &[(Contestant<'_>, &Records)]) {
    // Reads for the time of `--rest` fill the caches.
    let reads = &WORKLOADS[2];
    for (contestant, records) in all.iter().filter(|(contestant, _)| !matches!(contestant.api, Api::Redis)) {
        records.measure(contestant, reads, Load { seconds: options.rest_seconds, ..options.span() });
    }
    let columns: String =
        all.iter().map(|(one, _)| format!(" {} /s | its p50 / p99 ms |", one.name)).collect();
    println!(
        "| YCSB, {} records, {state} |{columns}\n|---|{}",
        options.records,
        "---|---|".repeat(all.len())
    );
    let mut remarks = String::new();
    for workload in &WORKLOADS {
        print!("| {} |", workload.name);
        for (contestant, records) in all {
            let Measured { per_second, p50_ms, p99_ms, failures, .. } =
                records.measure(contestant, workload, options.span());
            print!(" {per_second:.0} | {p50_ms:.2} / {p99_ms:.2} |");
            if !failures.is_empty() {
                remarks += &format!("{}, {}{failures}\n\n", contestant.name, workload.name);
            }
        }
        println!();
    }
    print!("\n{remarks}");
}

impl Records {
    fn new(options: &Options) -> Records {
        let loaded = options.records.get();
        Records {
            loaded,
            partition_records: options.partition_items[0].get(),
            next: Cell::new(loaded),
            unacknowledged: RefCell::default(),
            popularity: Zipfian::new(SCRAMBLED_RANKS),
            age: Zipfian::new(loaded as u64),
        }
    }

    /// Stores the records in key order, which is the fastest way. Redis stores them twice: for reads and for scans.
    fn load(&self, contestant: &Contestant<'_>) {
        let begun = Instant::now();
        let store = |operation: fn(Vec<Key>) -> Operation, run: usize, batch: usize| {
            // No batch spans two runs of records.
            let batches = (0..self.loaded).step_by(run).flat_map(|first| {
                let end = self.loaded.min(first + run);
                (first..end).step_by(batch).map(move |first| first..end.min(first + batch))
            });
            let operations =
                batches.map(|places| operation(places.map(|place| self.key_at(place)).collect()));
            let requests = operations.map(|operation| contestant.renderer()(&operation, &RECORD));
            send_all(contestant.server.address, contestant.protocol(), requests);
        };
        store(
            Operation::Batch,
            self.loaded,
            if matches!(contestant.api, Api::K2v(_)) { K2V_BATCH } else { BATCH },
        );
        if matches!(contestant.api, Api::Redis) {
            store(Operation::SortedBatch, self.partition_records, BATCH);
        }
        println!(
            "{} stored {} records in {:.1} s.\n",
            contestant.name,
            self.loaded,
            begun.elapsed().as_secs_f64()
        );
    }

    fn measure(&self, contestant: &Contestant<'_>, workload: &Workload, load: Load) -> Measured {
        let render = contestant.renderer();
        let needs_token = matches!(contestant.api, Api::K2v(_));
        let load = Load { protocol: contestant.protocol(), ..load };
        let measured = load.drive(contestant.server.address, &async |connection| {
            let step =
                match if rand::random_bool(workload.other_share) { workload.other } else { workload.usual } {
                    // Without the token of a read, the new value would become a sibling of the old one.
                    Step::Update if needs_token => Step::Modify,
                    step => step,
                };
            self.perform(step, &render, connection).await
        });
        // Deferred work, such as a checkpoint, must not slow the next server.
        contestant.server.await_quiet(load.seconds);
        measured
    }

    async fn perform(
        &self,
        step: Step,
        render: &Renderer,
        connection: &mut Connection,
    ) -> Result<(), Uncounted> {
        let popular = || (hashed(0, self.popularity.draw() as usize) % self.loaded as u64) as usize;
        let read = |number| render(&Operation::ReadSiblings(self.key(number)), &[]);
        let update = |number, token| {
            // Troupe would merge concurrent values that are equal.
            let mut value = RECORD;
            rand::fill(&mut value[..8]);
            render(&Operation::Update(self.key(number), token), &value)
        };
        match step {
            Step::Read => connection.call(&read(popular()), RECORD.len()).await.map(drop),
            Step::ReadLatest => {
                let acknowledged = self.unacknowledged.borrow().first().copied().unwrap_or(self.next.get());
                connection
                    .call(&read(acknowledged - 1 - self.age.draw() as usize), RECORD.len())
                    .await
                    .map(drop)
            }
            Step::Update => connection.call(&update(popular(), None), 0).await.map(drop),
            Step::Modify => {
                let number = popular();
                let token = k2v::token(&connection.call(&read(number), RECORD.len()).await?);
                connection.call(&update(number, token), 0).await.map(drop)
            }
            Step::Insert | Step::SortedInsert => {
                let number = self.next.replace(self.next.get() + 1);
                let operation =
                    if step == Step::Insert { Operation::Insert } else { Operation::SortedInsert };
                self.unacknowledged.borrow_mut().insert(number);
                let answer = connection.call(&render(&operation(self.key(number)), &RECORD), 0).await;
                self.unacknowledged.borrow_mut().remove(&number);
                answer.map(drop)
            }
            Step::Scan => {
                let scan = Operation::Range(self.key(popular()), rand::random_range(1..=SCAN_RECORDS_MAX));
                connection.call(&render(&scan, &[]), RECORD.len()).await.map(drop)
            }
        }
    }

    /// As in YCSB, the order of the keys is not that of the numbers. New records fall anywhere between the loaded ones.
    fn key(&self, number: usize) -> Key {
        let beside = self.key_at((number as u128 * SCATTER % self.loaded as u128) as usize);
        if number < self.loaded {
            beside
        } else {
            Key { sort: beside.sort + &scrambled(0, number), ..beside }
        }
    }

    /// The key of the loaded record at this place in key order.
    fn key_at(&self, place: usize) -> Key {
        let partition = place / self.partition_records;
        let record = place % self.partition_records;
        Key { partition: format!("users{partition:010}"), sort: format!("user{record:06}") }
    }
}
