//! The real shells under one seed: the engines of four nodes, on one thread, with paused time and
//! links whose delays and faults are drawn from the seed. `docs/design/simulator.md` says what this
//! covers and what it cannot.

use bytes::Bytes;
use futures_util::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use troupe_base::ids::{ItemKey, NodeId, SortKey};
use troupe_causality::Context;
use troupe_shard::Watched;
use troupe_store::range::KeyRange;
use troupe_test_engines::{Cluster, partition, texts, with_paused_time};
use troupe_test_kit::effort::tried;
use troupe_test_kit::network::MemoryNetwork;
use troupe_transport::{Link, LinkState, NotSent, OnOutcome, Subsystem, Transport};

/// The seeds that a test run tries, unless `TROUPE_SIM_SHELL_SEEDS` names another number.
const SEEDS: u64 = 4;

/// The first three nodes are replicas, and the fourth is a gateway only. Each node has one client.
const REPLICAS: usize = 3;
const NODES: usize = 4;

const KEYS: [&str; 3] = ["a", "b", "c"];
const REQUESTS_PER_CLIENT: usize = 40;
const FAULTS: usize = 12;

/// The virtual seconds that anti-entropy may take to make the replicas equal after the last fault.
const CONVERGENCE_SECONDS_MAX: usize = 900;

/// How many seeds to try: `TROUPE_SIM_SHELL_SEEDS`, or else `whole` in a whole test run and one in
/// a short one.
pub(crate) fn seeds(whole: u64) -> u64 {
    std::env::var("TROUPE_SIM_SHELL_SEEDS")
        .map_or(tried(whole, 1), |text| text.parse().expect("a number"))
}

#[test]
#[ignore = "slow: run `.ci/run`"]
fn a_seed_gives_the_same_run_of_the_real_shells() {
    let seeds = seeds(SEEDS);
    let mut hashes = BTreeSet::new();
    for seed in 0..seeds {
        let first = run(seed);
        let second = run(seed);
        if let Some(line) =
            (0..first.len().max(second.len())).find(|at| first.get(*at) != second.get(*at))
        {
            panic!(
                "seed {seed}: two runs differ at line {line}:\n{:?}\n{:?}",
                first.get(line),
                second.get(line)
            );
        }
        println!(
            "seed {seed}: {} lines, trace {:016x}",
            first.len(),
            hash(&first)
        );
        assert!(
            hashes.insert(hash(&first)),
            "seed {seed} gave the same run as an earlier seed"
        );
    }
}

/// Runs one seed on a thread of its own, so that no thread-local state carries over, and returns
/// its trace.
fn run(seed: u64) -> Vec<String> {
    let thread = std::thread::spawn(move || with_paused_time(simulate(seed)));
    thread
        .join()
        .unwrap_or_else(|_| panic!("seed {seed} failed"))
}

async fn simulate(seed: u64) -> Vec<String> {
    let run = Run::new(seed);
    let cluster = Cluster::start_with_anti_entropy(REPLICAS as u8, NODES as u8, |network, id| {
        Arc::new(SeededLinks {
            id,
            network: network.clone(),
            run: run.clone(),
        })
    });
    let cluster = cluster.await;
    let oracles = KEYS.map(|_| RefCell::default());
    let clients = join_all((0..NODES).map(|node| client(&cluster, &run, &oracles, node)));
    join(clients, faults(&cluster, &run)).await;
    converge(&cluster).await;
    for (key, oracle) in KEYS.iter().zip(&oracles) {
        let oracle: &Oracle = &oracle.borrow();
        assert!(
            !oracle.acknowledged.is_empty(),
            "no write to {key} was acknowledged"
        );
        oracle.check(oracle, &cluster.held(0, key));
        run.note(format_args!(
            "{key} ends as {:?}",
            cluster.held_of(0, "pk", key)
        ));
    }
    std::mem::take(&mut run.lock().trace)
}

/// Writes, reads, lists and polls through one node, and checks each read against the oracle.
async fn client(cluster: &Cluster, run: &Run, oracles: &[RefCell<Oracle>], node: usize) {
    // For each item, the token and the values of the last read.
    let mut last_reads: BTreeMap<usize, (Context, Vec<String>)> = BTreeMap::new();
    for number in 0..REQUESTS_PER_CLIENT {
        sleep(Duration::from_millis(run.draw(40) as u64)).await;
        let item = run.draw(KEYS.len());
        let key = KEYS[item];
        let oracle = &oracles[item];
        match run.draw(8) {
            0..3 => {
                let (token, seen) = last_reads
                    .remove(&item)
                    .unwrap_or_else(|| (Context::empty(), Vec::new()));
                let value = format!("{node}.{number}");
                oracle.borrow_mut().perhaps_overwritten.extend(seen.clone());
                let outcome = cluster.write(node, key, token, &value).await;
                run.note(format_args!(
                    "client {node} writes {value} to {key}: {outcome:?}"
                ));
                if outcome.is_ok() {
                    oracle.borrow_mut().acknowledged.insert(value);
                    oracle.borrow_mut().overwritten.extend(seen);
                }
            }
            3..6 => {
                let before = oracle.borrow().clone();
                let outcome = cluster.item(node, key).await;
                run.note(format_args!("client {node} reads {key}: {outcome:?}"));
                if let Ok(read) = outcome {
                    oracle.borrow().check(&before, &texts(&read));
                    last_reads.insert(item, (read.token_context(), texts(&read)));
                }
            }
            6 => {
                let outcome = cluster.range(node, KeyRange::all()).await;
                run.note(format_args!("client {node} lists {outcome:?}"));
            }
            _ => poll(cluster, run, node, key).await,
        }
    }
}

async fn poll(cluster: &Cluster, run: &Run, node: usize, key: &str) {
    let sort_key = SortKey::new(key).expect("a short key");
    let watched = Watched::Item(ItemKey {
        partition: partition("pk").hash,
        sort_key,
    });
    let outcome = match cluster.nodes[node].replicas.subscribe(watched).await {
        Ok(mut subscription) => Ok(timeout(Duration::from_millis(200), subscription.wait()).await),
        Err(error) => Err(error),
    };
    run.note(format_args!("client {node} polls {key}: {outcome:?}"));
}

/// Takes the links of one node down for a while, or loses a few messages, again and again.
async fn faults(cluster: &Cluster, run: &Run) {
    for _ in 0..FAULTS {
        sleep(Duration::from_millis(run.draw(300) as u64)).await;
        let node = run.draw(NODES);
        if run.draw(3) == 0 {
            let other = (node + 1 + run.draw(NODES - 1)) % NODES;
            run.note(format_args!("node {node} loses messages to node {other}"));
            cluster
                .network
                .lose_next(cluster.nodes[node].id, cluster.nodes[other].id, 2);
        } else {
            run.note(format_args!("node {node} is cut off"));
            cluster.sever(node);
        }
        sleep(Duration::from_millis(run.draw(100) as u64)).await;
        cluster.reconnect(node);
    }
}

/// Waits until anti-entropy has made the replicas equal.
async fn converge(cluster: &Cluster) {
    let is_equal =
        |key: &&str| (1..REPLICAS).all(|node| cluster.held(node, key) == cluster.held(0, key));
    for _ in 0..CONVERGENCE_SECONDS_MAX {
        sleep(Duration::from_secs(1)).await;
        if KEYS.iter().all(is_equal) {
            return;
        }
    }
    panic!("the replicas still differ after {CONVERGENCE_SECONDS_MAX} s");
}

/// What clients were promised about one item. No two writes have the same value.
#[derive(Clone, Default)]
struct Oracle {
    acknowledged: BTreeSet<String>,
    /// Values that the token of an acknowledged write covered.
    overwritten: BTreeSet<String>,
    /// Values that the token of any write covered, whatever its outcome.
    perhaps_overwritten: BTreeSet<String>,
}

impl Oracle {
    /// Checks a read that began when the oracle was `before`, and that returns `values` now.
    fn check(&self, before: &Oracle, values: &[String]) {
        for value in before.acknowledged.difference(&self.perhaps_overwritten) {
            assert!(
                values.contains(value),
                "the acknowledged value {value} is missing from {values:?}"
            );
        }
        for value in &before.overwritten {
            assert!(
                !values.contains(value),
                "the overwritten value {value} is back in {values:?}"
            );
        }
    }
}

/// The random numbers and the trace of one run. Clones share both.
#[derive(Clone)]
struct Run(Arc<Mutex<RunState>>);

struct RunState {
    random: StdRng,
    began: Instant,
    trace: Vec<String>,
}

impl Run {
    fn new(seed: u64) -> Run {
        let state = RunState {
            random: StdRng::seed_from_u64(seed),
            began: Instant::now(),
            trace: Vec::new(),
        };
        Run(Arc::new(Mutex::new(state)))
    }

    /// One of `0..bound`.
    fn draw(&self, bound: usize) -> usize {
        self.lock().random.random_range(0..bound)
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        let mut state = self.lock();
        let line = format!("{:?}: {what}", state.began.elapsed());
        state.trace.push(line);
    }

    fn lock(&self) -> MutexGuard<'_, RunState> {
        self.0
            .lock()
            .expect("nothing panics while it holds this lock")
    }
}

/// The links of one node. Every request, answer and one-way message goes into the trace, and each
/// send draws a new delay.
struct SeededLinks {
    id: NodeId,
    network: MemoryNetwork,
    run: Run,
}

impl SeededLinks {
    /// Returns the message's name in the trace.
    fn before_send(&self, to: NodeId, subsystem: Subsystem, body: &Bytes) -> String {
        let delay_ms_max = if self.run.draw(10) == 0 { 50 } else { 3 };
        self.network.delay(
            self.id,
            to,
            Duration::from_millis(self.run.draw(delay_ms_max) as u64),
        );
        let name = format!(
            "{} to {}, {subsystem:?}, body {:016x}",
            self.id,
            to,
            hash(body)
        );
        self.run.note(format_args!("{name}"));
        name
    }
}

impl Transport for SeededLinks {
    fn ask(
        &self,
        to: NodeId,
        link: Link,
        subsystem: Subsystem,
        body: Bytes,
        deadline: Duration,
        on_outcome: OnOutcome,
    ) -> Result<(), NotSent> {
        let name = self.before_send(to, subsystem, &body);
        let run = self.run.clone();
        let traced: OnOutcome = Box::new(move |outcome| {
            run.note(format_args!("{name}: {:x?}", outcome.as_ref().map(hash)));
            on_outcome(outcome);
        });
        self.network
            .node(self.id)
            .ask(to, link, subsystem, body, deadline, traced)
    }

    fn tell(&self, to: NodeId, subsystem: Subsystem, body: Bytes) -> Result<(), NotSent> {
        self.before_send(to, subsystem, &body);
        self.network.node(self.id).tell(to, subsystem, body)
    }

    fn links(&self) -> Arc<BTreeMap<NodeId, LinkState>> {
        self.network.node(self.id).links()
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
