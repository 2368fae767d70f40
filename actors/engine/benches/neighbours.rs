//! Benchmarks noisy neighbours: the latency of small writes, alone and next to 32 writers that fill
//! items of 4 MiB. It runs an engine over a committer and a node's store with its checkpoints.
//!
//! ```text
//! cargo bench -p troupe-engine --bench neighbours [-- [--writes COUNT] [FOLDER]]
//! ```
//!
//! COUNT is the number of small writes in each measurement (default: 1000). FOLDER (default: the
//! system's temporary directory) should be on the disk that is to be measured.

#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on stops")]

use actix::{Arbiter, System};
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey, SortKey};
use troupe_base::limits::JOURNAL_BYTES_MAX;
use troupe_causality::{Context, Value};
use troupe_control::layout::LayoutParameters;
use troupe_engine::{Engine, EngineSettings, EngineStores, EngineTransport};
use troupe_membership::incarnation::actor::OpenedIncarnation;
use troupe_membership::{About, MemberId};
use troupe_shard::{ItemWrite, ShardLimits, Shards, WriteError, WritePlan};
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_store::journalled::{Durability, JournalOptions, NodeStore};
use troupe_store::lmdb::LmdbOptions;
use troupe_store::{CommitError, Epoch};
use troupe_test_fakes::layouts::held_by;
use troupe_test_fakes::no_peers::NoPeers;

/// Computed once, because a plan holds a whole layout.
static PLAN: LazyLock<WritePlan> = LazyLock::new(|| WritePlan::new(held_by(&[NODE])));

const NODE: NodeId = NodeId([1; 32]);

const SMALL_WRITES_DEFAULT: usize = 1000;
const HAMMERED_PARTITIONS: usize = 8;
const WRITERS_PER_PARTITION: usize = 4;

#[expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]
fn now() -> Instant {
    Instant::now()
}

async fn put(shards: &Shards, partition: &str, key: &str, bytes: usize) -> Result<(), WriteError> {
    let write = ItemWrite {
        partition: Partition::new(BucketId([7; 32]), PartitionKey::new(partition).unwrap()),
        sort_key: SortKey::new(key).unwrap(),
        context: Context::empty(),
        value: Value::Bytes(vec![7; bytes].into()),
    };
    shards
        .write(write.partition.shard(), Arc::new(vec![write]), PLAN.clone())
        .await
        .map(drop)
}

/// Adds siblings of 1 MiB until the item is full, then continues with the next item.
async fn hammer(shards: Shards, partition: usize, writer: usize, is_over: Rc<Cell<bool>>) {
    let partition = format!("hammered-{partition}");
    for number in 0.. {
        if is_over.get() {
            return;
        }
        match put(
            &shards,
            &partition,
            &format!("{writer}/{}", number / 4),
            1 << 20,
        )
        .await
        {
            Ok(()) => {}
            Err(WriteError::Overloaded) => tokio::time::sleep(Duration::from_millis(1)).await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// The latency of each small write in microseconds, ascending.
async fn small_writes(shards: &Shards, partition: &str, count: usize) -> Vec<u128> {
    let mut waits = Vec::with_capacity(count);
    for number in 0..count {
        let begun = now();
        put(shards, partition, &format!("{number:06}"), 256)
            .await
            .unwrap();
        waits.push(begun.elapsed().as_micros());
    }
    waits.sort_unstable();
    waits
}

fn print_row(what: &str, waits: &[u128]) {
    let at = |share: f64| waits[((waits.len() - 1) as f64 * share) as usize] as f64 / 1000.0;
    println!(
        "{what:>16} {:>10.1} {:>10.1} {:>10.1}",
        at(0.5),
        at(0.99),
        at(1.0)
    );
}

fn open(dir: &Path) -> Arc<NodeStore> {
    let options = LmdbOptions {
        map_size: 64 << 30,
        fresh_epoch: Epoch(1),
    };
    let journal = JournalOptions {
        bytes_max: JOURNAL_BYTES_MAX,
        durability: Durability::Strict,
    };
    Arc::new(NodeStore::open(dir, &options, journal).unwrap())
}

async fn start(store: Arc<NodeStore>, committer: &Arbiter, shards: &Arbiter) -> Shards {
    let on_broken = Box::new(|cause: &CommitError| panic!("{cause}"));
    let actor = CommitterActor::start_on(&committer.handle(), Arc::clone(&store) as _, on_broken);
    let position = || troupe_transport::Environment { id: 1, sequence: 0 };
    let stores = EngineStores {
        store,
        committer: CommitterHandle::new(actor.recipient()),
        positions: Arc::new(position),
        incarnation: OpenedIncarnation::in_memory(position(), 1, 1),
    };
    let own = MemberId::new(NODE, 1, None);
    let transport = EngineTransport {
        peers: NoPeers::peers(),
        own,
        on_cluster: Box::new(|_, _| ()),
    };
    let settings = EngineSettings {
        node_key: NODE.0,
        seed: NODE.0,
        about: About::default(),
        has_peers: false,
        first_parameters: LayoutParameters::replicated(1),
        limits: ShardLimits::default(),
        shard_threads: vec![shards.handle()],
        background_thread: Arbiter::new().handle(),
    };
    Engine::start(stores, transport, ClusterClock::start(), settings)
        .await
        .unwrap()
        .0
        .shards
}

fn main() {
    // Cargo passes `--bench` itself.
    let arguments: Vec<String> = std::env::args()
        .skip(1)
        .filter(|argument| argument != "--bench")
        .collect();
    let (count, folder) = match arguments.as_slice() {
        [option, count, rest @ ..] if option == "--writes" => {
            (count.parse().unwrap(), rest.first())
        }
        rest => (SMALL_WRITES_DEFAULT, rest.first()),
    };
    let dir = tempfile::tempdir_in(folder.map_or_else(std::env::temp_dir, Into::into)).unwrap();
    let heads = ["small writes", "p50 ms", "p99 ms", "max ms"];
    println!(
        "{:>16} {:>10} {:>10} {:>10}",
        heads[0], heads[1], heads[2], heads[3]
    );
    let store = open(dir.path());
    std::thread::scope(|scope| {
        scope.spawn(|| store.run_checkpoints().unwrap());
        System::new().block_on(measure(&store, count));
        store.stop_background();
    });
}

async fn measure(store: &Arc<NodeStore>, count: usize) {
    let committer = Arbiter::new();
    let shard = Arbiter::new();
    let shards = start(Arc::clone(store), &committer, &shard).await;
    print_row("alone", &small_writes(&shards, "alone", count).await);
    let is_over = Rc::new(Cell::new(false));
    for partition in 0..HAMMERED_PARTITIONS {
        for writer in 0..WRITERS_PER_PARTITION {
            actix_rt::spawn(hammer(
                shards.clone(),
                partition,
                writer,
                Rc::clone(&is_over),
            ));
        }
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    print_row(
        "beside a hammer",
        &small_writes(&shards, "beside", count).await,
    );
    is_over.set(true);
    committer.stop();
    shard.stop();
    committer.join().unwrap();
}
