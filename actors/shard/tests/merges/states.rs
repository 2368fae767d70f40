//! Tests of how a replica reacts to changes of its state, such as the start and end of a recovery.

use super::*;
use crate::{LossCount, Transition};

#[test]
fn a_recovering_replica_votes_again_once_it_has_caught_up() {
    let mut replica = Replica::new();
    assert!(replica.core.status().may_vote());
    replica.step(Event::Transition(Transition::DataLost));
    assert!(!replica.core.status().may_vote());
    replica.step(Event::StoreRow);
    replica.commit();
    assert_eq!(replica.meta.as_ref().unwrap().state, ShardState::Recovering);
    // The shard does not decide which comparisons are enough.
    let began = replica.core.clock().moment();
    replica.step(round(side(B, THEIRS, 9), began));
    replica.step(round(side(C, WriterId(78), 9), began));
    assert!(!replica.core.status().may_vote());

    let meta = replica.meta.clone();
    replica.core = ShardCore::open(
        index(),
        NODE,
        meta,
        Epoch(2),
        ShardLimits::default(),
        FENCE,
        [1; 32],
    );
    assert!(
        !replica.core.status().may_vote(),
        "a restart does not forget what is missing"
    );
    replica.step(Event::Transition(Transition::CaughtUp(
        replica.core.status().losses,
    )));
    assert!(replica.core.status().may_vote());
}

/// Otherwise it would be compared as if its rows still recorded what they had overwritten.
#[test]
fn a_clockless_replica_stays_clockless_until_it_is_complete() {
    let mut replica = Replica::new();
    replica.step(Event::Transition(Transition::DataLost));
    assert!(!replica.core.status().is_clockless());
    replica.step(Event::Distrusted);
    // The node reports the data loss again.
    replica.step(Event::Transition(Transition::DataLost));
    assert!(
        replica.core.status().is_clockless()
            && replica.core.status().is_recovering()
            && !replica.core.status().may_vote()
    );
    replica.step(Event::StoreRow);
    replica.commit();
    assert_eq!(replica.meta.as_ref().unwrap().state, ShardState::Clockless);
    replica.step(Event::Transition(Transition::CaughtUp(
        replica.core.status().losses,
    )));
    assert!(!replica.core.status().is_clockless() && replica.core.status().may_vote());
}

/// A replica that used the previous layout version did not count this node, and may have closed its
/// first writer id.
#[test]
fn a_replica_that_received_its_shard_mints_under_a_new_writer() {
    let writer_after = |transitions: &[Transition]| {
        let mut replica = Replica::new();
        let before = replica.core.clock().writer();
        transitions
            .iter()
            .for_each(|&transition| drop(replica.step(Event::Transition(transition))));
        replica.step(Event::StoreRow);
        replica.commit();
        let writers = replica.meta.expect("the row was stored").writers;
        assert_eq!(writers.last(), Some(&replica.core.clock().writer()));
        writers != [before]
    };
    assert!(writer_after(&[
        Transition::Gained,
        Transition::CaughtUp(LossCount(0))
    ]));
    assert!(
        !writer_after(&[Transition::Gained]),
        "it has not been compared with every replica yet"
    );
    assert!(
        !writer_after(&[Transition::DataLost, Transition::CaughtUp(LossCount(1))]),
        "it was a replica all the time"
    );
}

/// Regression: range polls were told of the item. They found no value, and took their markers for
/// expired.
#[test]
fn a_late_value_that_is_dead_here_and_leaves_only_its_context_is_no_change_for_range_polls() {
    let partition = item_key("k").partition;
    let range = troupe_store::range::KeyRange::all();
    let mut replica = Replica::new();
    replica.write("other", &Context::empty(), b"v");
    replica.step(round(side(B, THEIRS, 9), replica.core.clock().moment()));
    replica.commit();
    let marker = replica
        .core
        .changes(NOW, partition, &range, &Default::default())
        .unwrap()
        .marker;
    let late = states(
        "k",
        &value(THEIRS, 5, b"collected"),
        context(&[(WriterId(78), 3)]),
    );
    let mut stripped = Item::empty();
    stripped.fill(&context(&[(WriterId(78), 2)]));
    let staged = replica
        .core
        .stage_merge(NOW, &late, &mut |_| found(&stripped))
        .unwrap();
    replica.submit(staged);
    replica.commit();
    assert_eq!(
        replica
            .core
            .changes(NOW, partition, &range, &marker)
            .unwrap()
            .since,
        Since::Recent(vec![])
    );
    replica.store_row();
    assert_eq!(replica.meta.unwrap().collected_upto, SequenceNumber(0));
}
