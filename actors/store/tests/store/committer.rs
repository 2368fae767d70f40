//! Tests of the committer as a running actor: its responses must match what the store contains.

use crate::gated::GatedStore;
use actix::{Arbiter, System};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use troupe_base::ids::{ItemKey, Partition, ShardIndex, SortKey, WriterId};
use troupe_base::limits::{COMMITTER_BATCHES_MAX, COMMITTER_BYTES_MAX};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_store::committer::actor::{CommitterActor, Drain};
use troupe_store::committer::{
    Batch, BatchId, CommitterHandle, Completion, Fence, Owner, PersistError, Persisted,
};
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::LmdbOptions;
use troupe_store::{
    CommitError, Epoch, Failure, FailureCause, SequenceNumber, ShardMeta, Snapshot, Store, Write,
};
use troupe_test_fakes::model::{JOURNAL, Model, open_journalled as open};
use troupe_test_fakes::store::memory_store;

const FENCE: Fence = Fence::first(1);

fn partition() -> Partition {
    troupe_test_fakes::model::partition("p")
}

fn put(number: u64) -> Write {
    let mut item = Item::empty();
    let value = Value::Bytes(number.to_be_bytes().to_vec().into());
    item.write(
        Dot {
            writer: WriterId(1),
            time: number + 1,
        },
        &Context::empty(),
        value,
    );
    let sort_key = SortKey::new(&format!("{number:06}")).unwrap();
    Write::put_item(
        partition(),
        sort_key,
        SequenceNumber(number),
        &Item::empty(),
        &item,
    )
}

/// A shard's end of its committer.
#[derive(Clone)]
struct TestSender {
    committer: CommitterHandle,
    done: mpsc::UnboundedSender<Persisted>,
}

impl TestSender {
    fn new(committer: &actix::Addr<CommitterActor>) -> (TestSender, Results) {
        let (done, answers) = mpsc::unbounded_channel();
        (
            TestSender {
                committer: CommitterHandle::new(committer.clone().recipient()),
                done,
            },
            Results(answers),
        )
    }

    fn send(&self, number: u64) {
        self.send_writes(partition().shard(), FENCE, number, vec![put(number)]);
    }

    fn send_writes(&self, shard: ShardIndex, fence: Fence, number: u64, writes: Vec<Write>) {
        let permit = self
            .committer
            .reserve(writes.iter().map(Write::bytes).sum())
            .unwrap();
        let completion = Completion {
            batch: BatchId(number),
            permit,
            done: Arc::new(self.done.clone()),
        };
        self.committer.send_all(vec![Batch::new(
            Owner::Shard(shard),
            fence,
            writes,
            completion,
        )]);
    }
}

/// The outcomes that a shard receives.
struct Results(mpsc::UnboundedReceiver<Persisted>);

type BatchResult = (u64, Result<(), PersistError>);

impl Results {
    async fn next(&mut self) -> Option<BatchResult> {
        self.0
            .recv()
            .await
            .map(|persisted| (persisted.batch.0, persisted.result))
    }

    fn ready(&mut self) -> Option<BatchResult> {
        self.0
            .try_recv()
            .ok()
            .map(|persisted| (persisted.batch.0, persisted.result))
    }
}

/// Runs `scenario` beside a committer on its own thread, and stops the committer afterwards.
fn with_committer<S: Store>(
    store: &Arc<S>,
    on_broken: impl Fn(&CommitError) + Send + 'static,
    scenario: impl AsyncFnOnce(actix::Addr<CommitterActor>),
) {
    System::new().block_on(async {
        let arbiter = Arbiter::new();
        let committer = CommitterActor::start_on(
            &arbiter.handle(),
            Arc::clone(store) as _,
            Box::new(on_broken),
        );
        scenario(committer).await;
        arbiter.stop();
        arbiter.join().unwrap();
    });
}

#[test]
fn every_answered_batch_is_there_after_a_drain_and_a_clean_close() {
    let dir = tempfile::tempdir().unwrap();
    let count = 3000;
    let store = Arc::new(open(dir.path(), 1));
    with_committer(
        &store,
        |_| (),
        async |committer| {
            let (sender, mut answers) = TestSender::new(&committer);
            for number in 0..count {
                sender.send(number);
            }
            committer.send(Drain).await.unwrap();
            for number in 0..count {
                assert_eq!(answers.ready(), Some((number, Ok(()))));
            }
        },
    );
    store.close_clean().unwrap();
    assert_eq!(Arc::strong_count(&store), 1);
    drop(store);

    let store = open(dir.path(), 2);
    assert_eq!(store.epoch(), Epoch(1), "a clean close keeps the epoch");
    let snapshot = store.snapshot().unwrap();
    for number in 0..count {
        let sort_key = SortKey::new(&format!("{number:06}")).unwrap();
        let key = ItemKey {
            partition: partition().hash,
            sort_key,
        };
        assert!(snapshot.item(&key).unwrap().is_some());
    }
}

#[test]
fn a_batch_after_a_refused_one_is_refused_and_the_next_fence_is_accepted() {
    let store = Arc::new(memory_store(Epoch(1)));
    with_committer(
        &store,
        |_| (),
        async |committer| {
            let (sender, mut answers) = TestSender::new(&committer);
            store.tree().fail(Some(CommitError::MapFull));
            sender.send(1);
            let full = Err(PersistError::Full(CommitError::MapFull));
            assert_eq!(answers.next().await, Some((1, full)));
            store.tree().fail(None);
            sender.send(2);
            assert_eq!(answers.next().await, Some((2, Err(PersistError::Fenced))));
            let shard = partition().shard();
            let meta = ShardMeta::new(Epoch(1), vec![WriterId(1)], 9);
            sender.send_writes(
                shard,
                FENCE.raised(),
                3,
                vec![Write::PutShardMeta { shard, meta }],
            );
            assert_eq!(answers.next().await, Some((3, Ok(()))));
        },
    );
}

/// The dots of a refused batch were minted and perhaps sent to other replicas. A node that resumed
/// the epoch would mint them again.
#[test]
fn a_store_that_refused_a_batch_begins_a_new_epoch_even_if_it_was_closed_cleanly() {
    let dir = tempfile::tempdir().unwrap();
    let options = LmdbOptions {
        map_size: 4 << 20,
        fresh_epoch: Epoch(1),
    };
    let store = Arc::new(NodeStore::open(dir.path(), &options, JOURNAL).unwrap());
    with_committer(
        &store,
        |_| (),
        async |committer| {
            let (sender, mut answers) = TestSender::new(&committer);
            let larger_than_the_map = Write::PutControl {
                key: "key".into(),
                value: vec![0; options.map_size],
                grows: true,
            };
            sender.send_writes(partition().shard(), FENCE, 1, vec![larger_than_the_map]);
            assert!(answers.next().await.unwrap().1.is_err());
        },
    );
    store.close_clean().unwrap();
    drop(store);
    assert_eq!(open(dir.path(), 2).epoch(), Epoch(2));
}

#[test]
fn a_broken_store_is_reported_and_takes_nothing_more() {
    let store = Arc::new(memory_store(Epoch(1)));
    let eio = Failure::from(FailureCause::Io(std::io::Error::other("EIO")));
    let (report, reported) = std::sync::mpsc::channel();
    let on_broken = move |failure: &CommitError| report.send(failure.clone()).unwrap();
    with_committer(&store, on_broken, async |committer| {
        let (sender, mut answers) = TestSender::new(&committer);
        store.tree().fail(Some(CommitError::Broken(eio.clone())));
        for batch in [1, 2] {
            sender.send(batch);
            assert_eq!(
                answers.next().await,
                Some((batch, Err(PersistError::Broken(eio.clone()))))
            );
            store.tree().fail(None);
        }
    });
    assert_eq!(
        reported.iter().collect::<Vec<_>>(),
        [CommitError::Broken(eio)]
    );
}

#[test]
fn what_queues_up_while_a_commit_blocks_is_the_next_group() {
    let (store, begun, go_on) = GatedStore::new();
    with_committer(
        &Arc::new(store),
        |_| (),
        async |committer| {
            let (sender, mut answers) = TestSender::new(&committer);
            sender.send(0);
            assert_eq!(begun.recv(), Ok(1));
            (1..=500).for_each(|number| sender.send(number));
            go_on.send(()).unwrap();
            assert_eq!(begun.recv(), Ok(500));
            assert_eq!(answers.next().await, Some((0, Ok(()))));
            assert_eq!(answers.ready(), None, "answered before the commit");
            go_on.send(()).unwrap();
            for batch in 1..=500 {
                assert_eq!(answers.next().await, Some((batch, Ok(()))));
            }
        },
    );
}

/// Regression: a write of 300 bytes waited for up to 128 MiB that were queued before it.
#[test]
fn a_small_write_is_in_the_next_transaction_whatever_large_ones_wait_before_it() {
    let (store, begun, go_on) = GatedStore::new();
    with_committer(
        &Arc::new(store),
        |_| (),
        async |committer| {
            let (sender, mut answers) = TestSender::new(&committer);
            let large = |number: u64| {
                let mut item = Item::empty();
                let value = Value::Bytes(vec![7; 4 << 20].into());
                item.write(
                    Dot {
                        writer: WriterId(1),
                        time: number + 1,
                    },
                    &Context::empty(),
                    value,
                );
                let of_partition = troupe_test_fakes::model::partition(&format!("large-{number}"));
                let shard = of_partition.shard();
                let sort_key = SortKey::new("k").unwrap();
                (
                    shard,
                    vec![Write::put_item(
                        of_partition,
                        sort_key,
                        SequenceNumber(number),
                        &Item::empty(),
                        &item,
                    )],
                )
            };
            sender.send(0);
            assert_eq!(begun.recv(), Ok(1));
            for number in 1..=20 {
                let (shard, writes) = large(number);
                sender.send_writes(shard, FENCE, number, writes);
            }
            sender.send(21);
            go_on.send(()).unwrap();
            assert_eq!(begun.recv(), Ok(2), "the oldest, and the small one");
            go_on.send(()).unwrap();
            let answered = [
                answers.next().await,
                answers.next().await,
                answers.next().await,
            ];
            assert_eq!(answered.map(|answer| answer.unwrap().0), [0, 1, 21]);
            for number in 2..=20 {
                assert_eq!(begun.recv(), Ok(1));
                go_on.send(()).unwrap();
                assert_eq!(answers.next().await, Some((number, Ok(()))));
            }
        },
    );
}

#[test]
fn permits_count_bytes_and_batches_and_are_freed_on_drop() {
    let store = Arc::new(memory_store(Epoch(1)));
    with_committer(
        &store,
        |_| (),
        async |committer| {
            let committer = CommitterHandle::new(committer.recipient());
            let half = committer.reserve(COMMITTER_BYTES_MAX / 2).unwrap();
            let other_half = committer.reserve(COMMITTER_BYTES_MAX / 2).unwrap();
            assert!(committer.reserve(1).is_none());
            drop(half);
            assert!(committer.reserve(COMMITTER_BYTES_MAX / 2 + 1).is_none());
            drop(other_half);
            let too_large_for_any_committer = committer.reserve(2 * COMMITTER_BYTES_MAX).unwrap();
            assert!(committer.reserve(0).is_none(), "it is alone");
            drop(too_large_for_any_committer);
            let small: Vec<_> = std::iter::from_fn(|| committer.reserve(1)).collect();
            assert_eq!(small.len(), COMMITTER_BATCHES_MAX);
        },
    );
}

/// Keeps many batches in flight, as the shards of a node do.
struct Node {
    committer: actix::Addr<CommitterActor>,
    fences: BTreeMap<ShardIndex, Fence>,
}

impl Node {
    /// Sends all batches at once, and returns for each whether it was stored.
    async fn send(&mut self, batches: Vec<(Partition, Vec<Write>)>) -> Vec<bool> {
        let (sender, mut answers) = TestSender::new(&self.committer);
        let mut kept = vec![false; batches.len()];
        let shards: Vec<_> = batches
            .iter()
            .map(|(partition, _)| partition.shard())
            .collect();
        for (batch, (partition, writes)) in (0..).zip(batches) {
            let shard = partition.shard();
            let fence = *self.fences.entry(shard).or_insert(FENCE);
            sender.send_writes(shard, fence, batch, writes);
        }
        drop(sender);
        while let Some((batch, result)) = answers.next().await {
            match result {
                Ok(()) => kept[batch as usize] = true,
                Err(PersistError::Full(_) | PersistError::Fenced) => {}
                Err(error @ (PersistError::Broken(_) | PersistError::Stopping)) => {
                    panic!("{error}")
                }
            }
        }
        for (shard, kept) in shards.iter().zip(&kept) {
            if !kept {
                self.fences
                    .entry(*shard)
                    .and_modify(|fence| *fence = fence.raised());
            }
        }
        kept
    }

    /// Puts two items into each of 200 partitions, and removes the refused ones from the model.
    async fn put(&mut self, model: &mut Model, round: usize) -> usize {
        let names: Vec<_> = (0..200).map(|number| format!("p{number}")).collect();
        let sort_keys: Vec<_> = (0..2).map(|number| format!("{round}-{number}")).collect();
        let put = |name: &String, model: &mut Model| {
            sort_keys
                .iter()
                .map(|sort_key| model.put(name, sort_key, Some(&[1; 900])))
                .collect()
        };
        let batches = names
            .iter()
            .map(|name| (troupe_test_fakes::model::partition(name), put(name, model)))
            .collect();
        let kept = self.send(batches).await;
        for (name, _) in names.iter().zip(&kept).filter(|(_, kept)| !**kept) {
            sort_keys
                .iter()
                .for_each(|sort_key| model.forget(name, sort_key));
        }
        kept.into_iter().filter(|kept| *kept).count()
    }
}

#[test]
fn a_committer_over_a_full_map_loses_nothing_and_recovers_by_deletions() {
    let dir = tempfile::tempdir().unwrap();
    let small = LmdbOptions {
        map_size: 4 << 20,
        ..troupe_test_fakes::model::options(1)
    };
    let store = Arc::new(NodeStore::open(dir.path(), &small, JOURNAL).unwrap());
    let mut model = Model::default();
    with_committer(
        &store,
        |reason| panic!("{reason}"),
        async |committer| {
            let mut node = Node {
                committer,
                fences: BTreeMap::new(),
            };
            let mut round = 0;
            while node.put(&mut model, round).await > 0 {
                round += 1;
            }
            model.check(&*store);

            let mut deletions = Vec::new();
            for name in (0..200).map(|number| format!("p{number}")) {
                for (sort_key, _) in model.items(&name) {
                    deletions.push((
                        troupe_test_fakes::model::partition(&name),
                        vec![model.put(&name, &sort_key, None)],
                    ));
                }
            }
            assert!(deletions.len() > 1000, "{} items fitted", deletions.len());
            assert!(
                node.send(deletions).await.into_iter().all(|kept| kept),
                "a deletion was refused"
            );
            model.check(&*store);

            // The committer refuses growing batches until its next probe.
            while node.put(&mut model, round + 1).await == 0 {}
            model.check(&*store);
        },
    );
    drop(store);
    model.check(&NodeStore::open(dir.path(), &small, JOURNAL).unwrap());
}
