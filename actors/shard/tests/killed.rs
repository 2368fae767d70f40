//! Tests a process that is killed after a shard has sent a batch and before the batch is committed.
//! Other replicas may have the batch's dots, so those dots must never be minted again.
//!
//! This is a separate test binary because the child process would inherit the open files of other
//! tests.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use actix::{Arbiter, System};
use rand::SeedableRng;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use troupe_base::clock::wall_now;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Item, Value};
use troupe_shard::{
    Effect, Event, ItemWrite, RequestId, ShardCore, ShardLimits, ShardParts, Shards, WritePlan,
};
use troupe_store::committer::actor::CommitterActor;
use troupe_store::committer::{CommitterHandle, Fence};
use troupe_store::journalled::{Durability, JournalOptions, NodeStore};
use troupe_store::lmdb::LmdbOptions;
use troupe_store::segments::SegmentDigests;
use troupe_store::timelines::Timelines;
use troupe_store::{CommitError, Epoch, Snapshot, Store, StoreError, StoreSnapshot, Write};
use troupe_test_fakes::layouts::held_by;
use troupe_test_fakes::no_peers::NoPeers;

const NODE: NodeId = NodeId([1; 32]);

const DIR: &str = "TO_BE_KILLED_IN";
const SENT: &str = "sent ";

/// Commits once; the second commit is announced and never begins.
struct Stalling {
    inner: NodeStore,
    commits: AtomicUsize,
}

impl Store for Stalling {
    fn snapshot(&self) -> Result<StoreSnapshot<'_>, StoreError> {
        Ok(Box::new(self.inner.snapshot()?))
    }

    fn commit(&self, writes: &mut dyn Iterator<Item = &Write>) -> Result<(), CommitError> {
        if self.commits.fetch_add(1, Ordering::Relaxed) == 0 {
            return self.inner.commit(writes);
        }
        let items = writes.filter_map(|write| match write {
            Write::PutItem { row, .. } => Some(hex::encode(row.item())),
            Write::RemoveItem { .. }
            | Write::PutShardMeta { .. }
            | Write::PutRegister { .. }
            | Write::IdempotencyRecords { .. }
            | Write::PutControl { .. }
            | Write::EmptyChange
            | Write::PutAdoptedHistory(_)
            | Write::RaiseFormat(_)
            | Write::Recount { .. } => None,
        });
        println!("{SENT}{}", items.collect::<String>());
        let (_sender, never) = mpsc::channel::<()>();
        never.recv().unwrap();
        Ok(())
    }

    fn check_free_space(&self) -> Result<(), CommitError> {
        self.inner.check_free_space()
    }

    fn digests(&self) -> &SegmentDigests {
        self.inner.digests()
    }

    fn epoch(&self) -> Epoch {
        self.inner.epoch()
    }

    fn timelines(&self) -> &Timelines {
        self.inner.timelines()
    }

    fn end_epoch(&self) {
        self.inner.end_epoch();
    }
}

fn open(dir: &Path, fresh_epoch: u64) -> NodeStore {
    let options = LmdbOptions {
        map_size: 64 << 20,
        fresh_epoch: Epoch(fresh_epoch),
    };
    NodeStore::open(
        dir,
        &options,
        JournalOptions {
            bytes_max: 256 << 10,
            durability: Durability::Strict,
        },
    )
    .unwrap()
}

fn partition() -> Partition {
    Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap())
}

fn write(value: &'static [u8]) -> ItemWrite {
    ItemWrite {
        partition: partition(),
        sort_key: SortKey::new("k").unwrap(),
        context: Context::empty(),
        value: Value::Bytes(value.into()),
    }
}

/// Has one write acknowledged and sends another to the committer, then waits to be killed.
fn run_until_killed(dir: &Path) {
    System::new().block_on(async {
        let store = Arc::new(Stalling {
            inner: open(dir, 1),
            commits: AtomicUsize::new(0),
        });
        let committer_arbiter = Arbiter::new();
        let shard_arbiter = Arbiter::new();
        let committer = CommitterActor::start_on(
            &committer_arbiter.handle(),
            Arc::clone(&store) as _,
            Box::new(|_| ()),
        );
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let parts = ShardParts {
            node: NODE,
            peers: NoPeers::peers(),
            clock: ClusterClock::start(),
            limits: ShardLimits::default(),
            store,
            committer: CommitterHandle::new(committer.recipient()),
            threads: vec![shard_arbiter.handle()],
            may_vote: Arc::new(|_| true),
            may_read: Arc::new(|_| true),
            quotas: Arc::new(|_| None),
        };
        let shards = Shards::start(parts, &mut rng).unwrap();
        let shard = partition().shard();
        let one = |value| Arc::new(vec![write(value)]);
        let plan = WritePlan::new(held_by(&[NODE]));
        shards
            .write(shard, one(b"acknowledged"), plan.clone())
            .await
            .unwrap();
        shards.write(shard, one(b"sent"), plan).await.unwrap();
    });
}

/// Runs the test below in a child process, kills it, and returns the item that it sent but did not
/// commit.
fn kill_between_send_and_commit(dir: &Path) -> Item<'static> {
    let test = "a_process_killed_between_send_and_commit_mints_under_a_new_writer_afterwards";
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env(DIR, dir);
    let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let sent = lines.map_while(Result::ok).find_map(|line| {
        let at = line.find(SENT)?;
        Some(line[at + SENT.len()..].to_owned())
    });
    process.kill().unwrap();
    process.wait().unwrap();
    let bytes = hex::decode(sent.expect("the process announced its second commit")).unwrap();
    Item::decode(&bytes).unwrap().into_owned()
}

#[test]
fn a_process_killed_between_send_and_commit_mints_under_a_new_writer_afterwards() {
    if let Some(dir) = std::env::var_os(DIR) {
        return run_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let sent = kill_between_send_and_commit(dir.path());

    let store = open(dir.path(), 2);
    assert_eq!(store.epoch(), Epoch(2), "the close was not a clean one");
    let snapshot = store.snapshot().unwrap();
    let stored = snapshot
        .item(&ItemKey {
            partition: partition().hash,
            sort_key: SortKey::new("k").unwrap(),
        })
        .unwrap()
        .unwrap()
        .into_owned();
    let values = |item: &Item<'_>| {
        item.values()
            .into_iter()
            .filter_map(|value| value.bytes().map(<[u8]>::to_vec))
            .collect::<Vec<_>>()
    };
    assert_eq!(values(&stored), [b"acknowledged".to_vec()]);
    assert_eq!(values(&sent), [b"acknowledged".to_vec(), b"sent".to_vec()]);

    let meta = snapshot.shard_meta(partition().shard()).unwrap();
    let old_writer = *meta.as_ref().unwrap().writers.last().unwrap();
    let shard = partition().shard();
    let limits = ShardLimits::default();
    let mut shard = ShardCore::open(
        shard,
        NODE,
        meta,
        store.epoch(),
        limits,
        Fence::first(0),
        [9; 32],
    );
    let request = RequestId(1);
    let plan = WritePlan::new(held_by(&[NODE]));
    let staged = shard
        .stage(wall_now(), &[write(b"afterwards")], plan, &mut |_| {
            Ok(Some(stored.clone()))
        })
        .unwrap();
    let effects = shard.step(Event::Submit { request, staged });
    let [Effect::Persist { writes, .. }] = effects.as_slice() else {
        panic!("{effects:?}")
    };
    let [Write::PutItem { row, .. }, ..] = writes.as_slice() else {
        panic!("{writes:?}")
    };
    let mut afterwards = Item::decode(&row.item()).unwrap().into_owned();
    let newest = afterwards
        .siblings()
        .find(|(_, value)| value.bytes() == Some(b"afterwards"))
        .unwrap()
        .0;
    assert_ne!(newest.writer, old_writer);

    // A replica that received the lost write keeps it as a sibling of the new one.
    afterwards.merge(&sent);
    assert_eq!(values(&afterwards).len(), 3);
}
