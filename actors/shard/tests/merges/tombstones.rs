//! Tombstone collection.

use super::*;
use troupe_causality::SeenMarker;

/// Collects a tombstone, and returns the writes of that batch.
fn collect(replica: &mut Replica) -> Vec<Write> {
    let mut deleted = Item::empty();
    deleted.write(
        Dot {
            writer: THEIRS,
            time: 5,
        },
        &context(&[(THEIRS, 4)]),
        Value::Tombstone,
    );
    replica.merge(&states("k", &deleted, Context::empty()));
    replica.commit();
    let began = replica.core.clock().moment();
    replica.step(round(side(B, THEIRS, 9), began));
    replica.step(Event::AllowCollection {
        upto: SequenceNumber(u64::MAX),
        is_sole_replica: false,
    });
    replica.step(Event::StoreRow);
    replica.commit();

    let ItemWrite {
        partition,
        sort_key,
        ..
    } = item_write("k");
    let item = replica.row("k");
    let mut read = |_: &ItemKey| {
        Ok(Some(StoredItem {
            changed: SequenceNumber(1),
            item: item.clone(),
        }))
    };
    let staged = replica
        .core
        .stage_removal(NOW, Removal::Collected, &[(partition, sort_key)], &mut read)
        .unwrap();
    replica.step(Event::Submit {
        request: RequestId(9),
        staged,
    });
    replica.pending.last().unwrap().1.clone()
}

#[test]
fn a_tombstone_is_collected_in_the_batch_that_stores_the_clock_covering_it() {
    let mut replica = Replica::new();
    let writes = collect(&mut replica);
    let [Write::RemoveItem { .. }, Write::PutShardMeta { meta, .. }] = writes.as_slice() else {
        panic!("{writes:?}")
    };
    assert_eq!(meta.clock.time_of(THEIRS), 9);
    replica.commit();
    replica.merge(&states("k", &value(THEIRS, 4, b"late"), Context::empty()));
    assert!(replica.pending.is_empty(), "what was deleted stays so");
}

impl Replica {
    fn stage_removal(
        &mut self,
        why: Removal,
        keys: &[&str],
        item: &Item<'static>,
    ) -> Result<Staged, WriteError> {
        let rows: Vec<_> = keys
            .iter()
            .map(|key| (item_write(key).partition, item_key(key).sort_key))
            .collect();
        self.core
            .stage_removal(NOW, why, &rows, &mut |_| found(item))
    }
}

#[test]
fn a_live_value_is_removed_only_with_its_shard() {
    let mut replica = Replica::new();
    let item = value(THEIRS, 5, b"v");
    replica.step(Event::AllowCollection {
        upto: SequenceNumber(u64::MAX),
        is_sole_replica: false,
    });
    replica.store_row();
    for why in [Removal::Collected, Removal::Dropped] {
        assert!(
            !replica
                .stage_removal(why, &["k"], &item)
                .unwrap()
                .needs_committer()
        );
        assert!(!replica.core.has_row_to_store());
    }
    replica.step(Event::Transition(Transition::Dropped));
    let staged = replica
        .stage_removal(Removal::Dropped, &["k"], &item)
        .unwrap();
    let bytes = staged.bytes();
    replica.submit(staged);
    assert!(
        matches!(&replica.pending[0].1[0], removal @ Write::RemoveItem { .. } if removal.bytes() == bytes)
    );
}

#[test]
fn the_removal_of_no_rows_is_never_refused_and_waits_for_all_earlier_batches() {
    let mut replica = Replica::new();
    for _ in 0..troupe_base::limits::SHARD_WRITES_IN_FLIGHT_MAX {
        replica.step(Event::Distrusted);
        replica.step(Event::StoreRow);
    }
    let refusal = replica
        .stage_removal(Removal::Dropped, &["k"], &Item::empty())
        .err();
    assert_eq!(refusal, Some(WriteError::Overloaded));
    let staged = replica
        .stage_removal(Removal::Dropped, &[], &Item::empty())
        .unwrap();
    assert_eq!(replica.submit(staged), []);
    assert_eq!(replica.commit().last(), Some(&ok(1)));
}

#[test]
fn only_a_merge_that_removes_the_last_value_raises_the_collection_horizon() {
    let mut replica = Replica::new();
    let mut overwritten = Item::empty();
    overwritten.fill(&context(&[(THEIRS, 5)]));
    replica.merge(&states("never stored", &overwritten, Context::empty()));
    replica.merge(&states("k", &value(THEIRS, 5, b"v"), Context::empty()));
    replica.commit();
    assert_eq!(
        replica.meta.as_ref().unwrap().collected_upto,
        SequenceNumber(0)
    );
    replica.merge(&states("k", &Item::empty(), context(&[(THEIRS, 5)])));
    replica.commit();
    assert!(replica.meta.unwrap().collected_upto >= SequenceNumber(NOW.0));
}

#[test]
fn a_marker_from_before_a_collection_stays_expired_after_a_restart() {
    let poll = |core: &ShardCore, marker: &SeenMarker| {
        let changes = core.changes(NOW, item_key("k").partition, &KeyRange::all(), marker);
        changes.map(|changes| changes.marker)
    };
    let mut replica = Replica::new();
    replica.merge(&states("k", &value(THEIRS, 4, b"v"), Context::empty()));
    replica.commit();
    let marker = poll(&replica.core, &SeenMarker::default()).unwrap();
    collect(&mut replica);
    replica.commit();

    // The second epoch stands for a crash.
    for epoch in [Epoch(1), Epoch(2)] {
        let meta = replica.meta.clone();
        let limits = ShardLimits::default();
        let core = ShardCore::open(index(), NODE, meta, epoch, limits, FENCE, [8; 32]);
        assert_eq!(poll(&core, &marker), Err(PollError::MarkerExpired));
    }
}
