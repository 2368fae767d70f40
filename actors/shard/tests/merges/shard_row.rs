//! Tests of when the row with the shard's own metadata is stored.

use super::*;

#[test]
fn each_change_of_the_shards_row_is_stored_and_again_after_a_refusal() {
    type Change = fn(&mut Replica) -> Event;
    type IsStored = fn(&ShardMeta) -> bool;
    let changes: [(Change, IsStored); 4] = [
        (
            |replica| round(side(B, THEIRS, 9), replica.core.clock().moment()),
            |meta| meta.clock.time_of(THEIRS) == 9,
        ),
        (
            |_| Event::Transition(Transition::DataLost),
            |meta| meta.state == ShardState::Recovering,
        ),
        (
            |_| Event::Removed,
            |meta| meta.state == ShardState::Receiving,
        ),
        (
            |_| Event::AllowCollection {
                upto: SequenceNumber(9),
                is_sole_replica: false,
            },
            |meta| meta.collected_upto == SequenceNumber(9),
        ),
    ];
    for (change, is_stored) in changes {
        let mut replica = Replica::new();
        assert!(!replica.store_row());
        let event = change(&mut replica);
        replica.step(event);
        replica.step(Event::StoreRow);
        assert_eq!(replica.pending.len(), 1);
        replica.refuse();
        assert!(replica.store_row());
        assert!(
            replica.meta.as_ref().is_some_and(is_stored),
            "{:?}",
            replica.meta
        );
        assert!(!replica.store_row());
    }
}

#[test]
fn a_round_that_began_before_the_removal_of_the_shard_raises_no_clock() {
    let mut replica = Replica::new();
    let began = replica.core.clock().moment();
    replica.step(Event::Removed);
    replica.step(round(side(B, THEIRS, 9), began));
    assert_eq!(replica.core.clock().advertised(), Context::empty());
}

#[test]
fn a_clean_restart_counts_everything_up_to_the_watermark_as_committed() {
    let meta = ShardMeta::new(Epoch(1), vec![WriterId(5)], 9_000);
    let committed = |epoch| {
        let meta = Some(meta.clone());
        let limits = ShardLimits::default();
        ShardCore::open(index(), NODE, meta, Epoch(epoch), limits, FENCE, [7; 32])
            .clock()
            .committed()
    };
    assert_eq!([1, 2].map(committed), [9_000, 0]);
}

#[test]
fn a_refused_watermark_is_raised_again_and_one_that_is_only_reached_is_not() {
    let mut dots =
        crate::dots::Dots::open(index(), None, Epoch(1), ShardLimits::default(), [7; 32]);
    let watermark = |dots: &mut crate::dots::Dots| {
        dots.for_row(Context::empty(), ShardState::Live, SequenceNumber(0))
            .watermark
    };
    dots.mint_sequence_number(NOW);
    let stored = watermark(&mut dots);
    dots.mint_sequence_number(WallMs(stored));
    assert_eq!((dots.is_dirty(), watermark(&mut dots)), (false, stored));
    dots.mark_dirty();
    assert!(dots.is_dirty());
}

#[test]
fn a_clock_that_is_lost_again_is_cleared_in_the_row_too() {
    let mut replica = Replica::new();
    replica.step(Event::Distrusted);
    replica.step(round(side(B, THEIRS, 9), replica.core.clock().moment()));
    replica.store_row();
    replica.step(Event::Distrusted);
    replica.store_row();
    assert_eq!(replica.meta.unwrap().clock, Context::empty());
}
