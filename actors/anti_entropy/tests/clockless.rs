//! Tests of a replica that has lost some of its rows, and possibly its shard clock too.

use crate::stored::StoredReplica;
use crate::{LocalReplica, Span};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, ShardIndex, SortKey, WriterId};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_shard::StoredShards;
use troupe_shard::{LossCount, Moment, ReplicaStatus, View};
use troupe_store::rows::{Keyspace, RowChange};
use troupe_store::segments::Segment;
use troupe_store::tree::Tree;
use troupe_store::{Epoch, SequenceNumber, ShardState, Store, StoreError, StoreSnapshot, Write};
use troupe_test_fakes::model::{Model, commit, key};
use troupe_test_fakes::store::{MemoryStore, memory_store};

/// The same rows with and without a clock.
struct TestShards<'s> {
    store: &'s MemoryStore,
    is_clockless: bool,
}

impl<'s> StoredShards for TestShards<'s> {
    fn store(&self) -> &dyn Store {
        self.store
    }

    fn view(&self, _: ShardIndex) -> Result<View<StoreSnapshot<'_>>, StoreError> {
        let clock = Context::empty();
        let writer = WriterId(1);
        let committed = 0;
        Ok(View {
            snapshot: Store::snapshot(self.store)?,
            clock,
            writer,
            committed,
        })
    }

    fn moment(&self, _: ShardIndex) -> Moment {
        Moment(1)
    }

    fn may_vote(&self, _: ShardIndex) -> bool {
        !self.is_clockless
    }

    fn status(&self, _: ShardIndex) -> ReplicaStatus {
        let state = if self.is_clockless {
            ShardState::Clockless
        } else {
            ShardState::Live
        };
        ReplicaStatus {
            state,
            losses: LossCount(0),
        }
    }

    fn register(&self, _: ShardIndex) -> troupe_shard::Register {
        Default::default()
    }

    fn finished(&self, _: ShardIndex) -> u64 {
        0
    }

    fn in_progress(&self, _: ShardIndex) -> BTreeSet<WriterId> {
        BTreeSet::new()
    }
}

/// The digests that peers see: of the shard, its segments and its items.
#[derive(PartialEq, Eq, Debug)]
struct Digests(u64, Vec<u64>, Vec<u64>);

fn digests(replica: &dyn LocalReplica, shard: ShardIndex) -> Digests {
    let mut keys = Vec::new();
    let mut scanned = Vec::new();
    for segment in Segment::all_of(shard) {
        let visit = &mut |key: ItemKey, digest| {
            keys.push(key);
            scanned.push(digest);
            ControlFlow::Continue(())
        };
        replica
            .scan(shard, &Span::segment(segment.index), visit)
            .unwrap();
    }
    let asked: Vec<u64> = replica
        .digests(shard, &keys)
        .unwrap()
        .into_iter()
        .flatten()
        .collect();
    assert_eq!(asked, scanned);
    Digests(
        replica.summary(shard).unwrap().digest,
        replica.segments(shard).unwrap(),
        scanned,
    )
}

#[test]
fn a_clockless_replica_reports_other_digests_that_still_add_up() {
    let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
    let shard = partition.shard();
    let writes = ["a", "b", "c"].map(|name| {
        let mut item = Item::empty();
        item.write(
            Dot {
                writer: WriterId(9),
                time: 1,
            },
            &Context::empty(),
            Value::Bytes(b"v".to_vec().into()),
        );
        let sort_key = SortKey::new(name).unwrap();
        Write::put_item(
            partition.clone(),
            sort_key,
            SequenceNumber(1),
            &Item::empty(),
            &item,
        )
    });
    let store = memory_store(Epoch(1));
    store.commit(&mut writes.iter()).unwrap();
    let reported = |is_clockless| {
        digests(
            &StoredReplica {
                shards: TestShards {
                    store: &store,
                    is_clockless,
                },
            },
            shard,
        )
    };
    let intact = reported(false);
    let clockless = reported(true);
    assert_eq!((intact.2.len(), clockless.2.len()), (3, 3));
    assert!(intact.2.iter().all(|digest| !clockless.2.contains(digest)));
    for Digests(sum, segments, items) in [&intact, &clockless] {
        let sum_of = |digests: &[u64]| digests.iter().fold(0, |sum, digest| sum ^ digest);
        assert_eq!((sum_of(segments), sum_of(items)), (*sum, *sum));
    }
}

/// The clock covers the item, so a peer would delete its own copy.
#[test]
fn an_item_whose_partition_has_lost_its_name_is_not_reported_as_absent() {
    let store = memory_store(Epoch(1));
    commit(&store, &[Model::default().put("p", "a", Some(b"value"))]);
    store.checkpoint().unwrap();

    let key = key("p", "a");
    let hash = key.partition;
    let loss = RowChange {
        keyspace: Keyspace::Names,
        key: &hash.0,
        value: None,
    };
    store.tree().apply(&mut std::iter::once(loss)).unwrap();

    let shards = TestShards {
        store: &store,
        is_clockless: false,
    };
    let replica = StoredReplica { shards };
    let fetched = replica.states(hash.shard(), &[key], usize::MAX);
    assert_eq!(fetched.err(), Some(StoreError::lost_name(hash)));

    let spans = [Span::segment(Segment::of(hash).index)];
    let copied = replica.scan_states(hash.shard(), &spans, &mut |_| ControlFlow::Continue(()));
    assert_eq!(copied.err(), Some(StoreError::lost_name(hash)));
}
