//! Tombstone collection.

use super::*;

/// Collects a tombstone, and returns the writes of that batch.
fn collect(replica: &mut Replica) -> Vec<Write> {
    let mut deleted = Item::empty();
    deleted.write(Dot { writer: THEIRS, time: 5 }, &context(&[(THEIRS, 4)]), Value::Tombstone);
    replica.merge(&states("k", &deleted, Context::empty()));
    replica.commit();
    let began = replica.core.clock().moment();
    replica.step(round(side(B, THEIRS, 9), began));
    replica.step(Event::AllowCollection { upto: Position(u64::MAX), is_sole_replica: false });
    replica.step(Event::StoreRow);
    replica.commit();

    let ItemWrite { partition, sort_key, .. } = item_write("k");
    let item = replica.row("k");
    let mut read = |_: &ItemKey| Ok(Some(StoredItem { changed: Position(1), item: item.clone() }));
    let staged =
        replica.core.stage_removal(NOW, Removal::Collected, &[(partition, sort_key)], &mut read).unwrap();
    replica.step(Event::Submit { request: RequestId(9), staged });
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

    turn_on(Some(Mutation::DroppedWithoutTheClock));
    let writes = collect(&mut Replica::new());
    turn_on(None);
    assert!(
        matches!(writes.as_slice(), [Write::RemoveItem { .. }]),
        "a crash would take the clock back: {writes:?}"
    );
}
