//! Tests of the deletion of expired values.

use super::*;
use troupe_causality::Expiry;
use troupe_store::schedule::ScheduleKey;

const DUE: WallMs = WallMs(500);

fn due() -> [(Partition, ScheduleKey); 1] {
    [(
        item_write("k").partition,
        ScheduleKey {
            at: Expiry::at_ms(DUE.0).unwrap(),
            item: item_key("k"),
        },
    )]
}

fn expiring() -> Item<'static> {
    let mut item = Item::empty();
    let value = Value::Expiring(b"v"[..].into(), due()[0].1.at);
    item.write(
        Dot {
            writer: THEIRS,
            time: 5,
        },
        &Context::empty(),
        value,
    );
    item
}

/// Expires the item, whose row holds `stored`, and commits. Returns the bytes staged, and the
/// changes for range polls.
fn expire(replica: &mut Replica, stored: &Item<'static>) -> (usize, Since) {
    let partition = item_key("k").partition;
    let range = troupe_store::range::KeyRange::all();
    let marker = replica
        .core
        .changes(NOW, partition, &range, &Default::default())
        .unwrap()
        .marker;
    let staged = replica
        .core
        .stage_expiry(NOW, DUE, &due(), &mut |_| found(stored))
        .unwrap();
    let bytes = staged.bytes();
    replica.submit(staged);
    replica.commit();
    (
        bytes,
        replica
            .core
            .changes(NOW, partition, &range, &marker)
            .unwrap()
            .since,
    )
}

fn used_replica() -> Replica {
    let mut replica = Replica::new();
    replica.write("other", &Context::empty(), b"v");
    replica.commit();
    replica
}

#[test]
fn a_due_value_becomes_a_tombstone_whether_it_is_stored_or_in_flight() {
    let mut replica = used_replica();
    let (bytes, since) = expire(&mut replica, &expiring());
    assert_eq!(replica.row("k").expired_count(), 1);
    assert_eq!(
        (bytes, since),
        (
            row_bytes(&replica.row("k")),
            Since::Recent(vec![item_key("k").sort_key])
        )
    );

    let mut replica = Replica::new();
    replica.merge(&states("k", &expiring(), Context::empty()));
    expire(&mut replica, &Item::empty());
    assert_eq!(replica.row("k").expired_count(), 1);
}

#[test]
fn a_stale_row_of_the_schedule_is_removed_unless_a_write_in_flight_does_that() {
    let mut replica = used_replica();
    assert_eq!(
        expire(&mut replica, &Item::empty()),
        (row_bytes(&Item::empty()), Since::Recent(vec![]))
    );
    replica.write("k", &Context::empty(), b"lasting");
    assert_eq!(expire(&mut replica, &expiring()).0, 0);
}

#[test]
fn an_expiry_fails_if_its_item_cannot_be_read() {
    let mut replica = used_replica();
    assert!(
        replica
            .core
            .stage_expiry(NOW, DUE, &due(), &mut damaged)
            .is_err()
    );
}
