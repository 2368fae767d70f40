//! Tests of what advances a shard clock, and of when a writer id is closed.

use super::*;
use crate::{Moment, PeerSide, RepairEnd, ShardClock};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::WriterId;
use troupe_causality::CLOSED;
use troupe_control::layout::{Consistency, ReplicaSet};

const B: NodeId = NodeId([2; 32]);
const C: NodeId = NodeId([3; 32]);
const OWN: WriterId = WriterId(1);
const OF_B: WriterId = WriterId(2);
const OF_C: WriterId = WriterId(3);
/// A writer id that no replica mints under any more.
const ENDED: WriterId = WriterId(9);

fn clock() -> ShardClock {
    ShardClock::open(Context::empty(), OWN, 0, &[])
}

fn side(peer: NodeId, writer: WriterId, committed: u64) -> PeerSide {
    PeerSide {
        peer,
        writer,
        committed,
        is_in_sync: true,
        finished: 0,
    }
}

fn end(began: Moment, side: PeerSide) -> RepairEnd {
    let others = [B, C].into();
    let in_progress = BTreeSet::new();
    let clock = Context::empty();
    RepairEnd {
        began,
        side,
        others,
        in_progress,
        is_answer: true,
        clock,
        register: Default::default(),
    }
}

fn round(clock: &mut ShardClock, began: Moment, side: PeerSide) {
    clock.repair_is_stored(&end(began, side));
}

fn round_now(clock: &mut ShardClock, side: PeerSide) {
    let began = clock.moment();
    round(clock, began, side);
}

#[test]
fn a_repair_raises_the_clock_to_what_the_peer_had_committed() {
    let mut clock = clock();
    round_now(&mut clock, side(B, OF_B, 7));
    assert!(clock.is_dirty());
    assert_eq!(clock.for_row().time_of(OF_B), 7);
    assert!(!clock.is_dirty());
    round_now(&mut clock, side(B, OF_B, 5));
    assert!(!clock.is_dirty());
    assert_eq!(clock.advertised().time_of(OF_B), 7);
}

#[test]
fn the_own_entry_is_what_is_committed() {
    let mut clock = clock();
    assert_eq!(clock.advertised().time_of(OWN), 0);
    clock.committed_up_to(4);
    assert_eq!(clock.advertised().time_of(OWN), 4);
    assert_eq!(
        clock.known(9).time_of(OWN),
        9,
        "what was minted is in a row or on its way to one"
    );
    assert_eq!(clock.strips_by().time_of(OWN), 0, "it is not stored");
    assert_eq!(clock.for_row().time_of(OWN), 4);
    assert_eq!(clock.strips_by().time_of(OWN), 4);
}

/// It takes two rounds with each other replica: the first shows that it does not own the writer id,
/// the second brings its values.
#[test]
fn an_ended_writer_is_closed_after_a_second_round_with_every_replica() {
    let mut clock = clock();
    clock.observe(ENDED);
    let rounds = [
        side(B, OF_B, 1),
        side(C, OF_C, 1),
        side(B, OF_B, 1),
        side(C, OF_C, 1),
    ];
    for side in rounds {
        assert_eq!(clock.advertised().time_of(ENDED), 0);
        round_now(&mut clock, side);
    }
    assert_eq!(clock.advertised().time_of(ENDED), CLOSED);
    assert_eq!(clock.advertised().time_of(OF_B), 1);
}

#[test]
fn a_writer_that_a_replica_still_uses_is_never_closed() {
    let mut clock = clock();
    clock.observe(OF_B);
    for _ in 0..9 {
        round_now(&mut clock, side(B, OF_B, 1));
        round_now(&mut clock, side(C, OF_C, 1));
    }
    assert_eq!(clock.advertised().time_of(OF_B), 1);
}

#[test]
fn a_repair_that_began_before_the_end_of_a_writer_does_not_count() {
    let mut clock = ShardClock::open(Context::empty(), OWN, 5, &[]);
    let early = clock.moment();
    clock.writer_begins(WriterId(4));
    assert_eq!(clock.advertised().time_of(OWN), 5);
    round(&mut clock, early, side(B, OF_B, 1));
    round_now(&mut clock, side(C, OF_C, 1));
    assert_eq!(clock.advertised().time_of(OWN), 5);
    round_now(&mut clock, side(B, OF_B, 1));
    assert_eq!(clock.advertised().time_of(OWN), CLOSED);
}

#[test]
fn a_repair_with_an_incomplete_replica_closes_no_writer() {
    let mut clock = ShardClock::open(Context::empty(), OWN, 0, &[ENDED]);
    round_now(
        &mut clock,
        PeerSide {
            is_in_sync: false,
            ..side(B, OF_B, 1)
        },
    );
    round_now(&mut clock, side(C, OF_C, 1));
    assert_ne!(clock.advertised().time_of(ENDED), CLOSED);
}

#[test]
fn a_writer_is_closed_by_no_round_that_missed_values_of_it() {
    let mut clock = ShardClock::open(Context::empty(), OWN, 0, &[ENDED]);
    let early = RepairEnd {
        in_progress: [ENDED].into(),
        ..end(clock.moment(), side(B, OF_B, 1))
    };
    clock.repair_is_stored(&early);
    round_now(&mut clock, side(C, OF_C, 1));
    assert_ne!(clock.advertised().time_of(ENDED), CLOSED);

    round_now(&mut clock, side(B, OF_B, 1));
    assert_eq!(
        clock.advertised().time_of(ENDED),
        CLOSED,
        "the values have arrived"
    );
}

/// A replica sends a request and then receives a value. Its request describes a store without that
/// value.
#[test]
fn a_request_of_a_peer_raises_the_clock_and_closes_nothing() {
    let mut clock = ShardClock::open(Context::empty(), OWN, 0, &[ENDED]);
    for side in [side(B, OF_B, 4), side(C, OF_C, 1)] {
        let end = end(clock.moment(), side);
        clock.repair_is_stored(&RepairEnd {
            is_answer: false,
            ..end
        });
    }
    assert_eq!(clock.advertised().time_of(OF_B), 4);
    assert_eq!(clock.advertised().time_of(ENDED), 0);
}

#[test]
fn a_sole_replica_closes_what_has_ended() {
    let mut clock = ShardClock::open(Context::empty(), OWN, 0, &[ENDED]);
    clock.observe(OF_B);
    clock.close_ended_writers();
    assert_eq!(clock.strips_by().time_of(ENDED), CLOSED);
    assert_eq!(
        clock.strips_by().time_of(OF_B),
        0,
        "B may be a replica again, in a version that comes later"
    );
}

/// The rows were removed with the copy. If the next copy's clock covered them, it would declare the
/// other replicas' values dead.
#[test]
fn a_repair_with_a_removed_copy_does_not_count_for_the_next_copy() {
    let mut clock = clock();
    round_now(&mut clock, side(B, OF_B, 7));
    let began = clock.moment();
    clock.reset(WriterId(4));
    assert!(!clock.is_of_this_copy(began), "it was with the copy before");
    assert_eq!(clock.advertised(), Context::empty());
    assert!(clock.is_of_this_copy(clock.moment()));
    round_now(&mut clock, side(B, OF_B, 8));
    assert_eq!(clock.advertised().time_of(OF_B), 8);
}

#[test]
fn crashes_of_a_replica_leave_nothing_in_the_clock_of_an_idle_shard() {
    let mut clock = clock();
    for crash in 0..10 {
        round_now(&mut clock, side(B, WriterId(100 + crash), 0));
        round_now(&mut clock, side(C, OF_C, 0));
    }
    assert_eq!(clock.advertised(), Context::empty());
}

/// Whether four rounds, which show that `writer` has ended, close it.
fn is_closed_by_repairs(clock: &mut ShardClock, writer: WriterId) -> bool {
    [B, C, B, C]
        .into_iter()
        .for_each(|peer| round_now(clock, side(peer, OF_B, 0)));
    clock.advertised().time_of(writer) == CLOSED
}

#[test]
fn neither_the_own_writer_nor_the_register_nor_one_too_many_is_tracked() {
    let mut clock = clock();
    let last = WriterId(99 + troupe_base::limits::OPEN_WRITERS_MAX as u64);
    let untracked = [OWN, WriterId::REGISTER, WriterId(last.0 + 1)];
    untracked[..2]
        .iter()
        .for_each(|writer| clock.observe(*writer));
    (100..=last.0 + 1).for_each(|writer| clock.observe(WriterId(writer)));
    assert!(is_closed_by_repairs(&mut clock, last));
    assert_eq!(
        untracked.map(|writer| clock.advertised().time_of(writer)),
        [0; 3]
    );
}

/// The replica may have begun to mint under the writer id after that round.
#[test]
fn a_repair_that_began_before_a_writer_was_seen_does_not_show_its_end() {
    let mut clock = clock();
    let early = clock.moment();
    clock.observe(ENDED);
    round(&mut clock, early, side(B, OF_B, 0));
    [C, B, C]
        .into_iter()
        .for_each(|peer| round_now(&mut clock, side(peer, OF_B, 0)));
    assert_eq!(clock.advertised().time_of(ENDED), 0);
}

#[test]
fn conditional_writes_are_covered_once_every_complete_replica_knows_them_finished() {
    let mut clock = clock();
    for (peer, finished, is_in_sync, covered) in [
        (B, 7, true, 0),
        (C, 9, false, 0),
        (C, 5, true, 5),
        (C, 9, true, 7),
    ] {
        let before = clock.for_row().time_of(WriterId::REGISTER);
        round_now(
            &mut clock,
            PeerSide {
                finished,
                is_in_sync,
                ..side(peer, OF_B, 0)
            },
        );
        assert_eq!(
            (
                clock.advertised().time_of(WriterId::REGISTER),
                clock.is_dirty()
            ),
            (covered, covered > before)
        );
    }
    assert_eq!(clock.finished(), 9);
}

#[test]
fn the_clock_of_a_peer_is_adopted_and_stored_except_for_the_own_entry() {
    let mut clock = clock();
    for (writer, time, adopted) in [(OF_C, 7, 7), (ENDED, CLOSED, CLOSED), (OWN, 7, 0)] {
        let theirs = Context::of(Dot { writer, time });
        clock.repair_is_stored(&RepairEnd {
            clock: theirs,
            ..end(clock.moment(), side(B, OF_B, 0))
        });
        assert_eq!(
            (clock.is_dirty(), clock.for_row().time_of(writer)),
            (adopted > 0, adopted)
        );
    }
}

#[test]
fn what_a_retired_writer_has_committed_is_stored() {
    let mut clock = ShardClock::open(Context::empty(), OWN, 5, &[]);
    assert_eq!((clock.committed(), clock.is_dirty()), (5, false));
    clock.writer_begins(WriterId(4));
    assert_eq!((clock.committed(), clock.is_dirty()), (0, true));
}

#[test]
fn overdue_tombstones_are_covered_as_far_as_a_majority_of_complete_replicas_has_shown() {
    let own = NodeId([1; 32]);
    let three = ReplicaSet::new(&[own, B, C], Consistency::Consistent);
    let five = ReplicaSet::new(
        &[own, B, C, NodeId([4; 32]), NodeId([5; 32])],
        Consistency::Dangerous,
    );
    let mut clock = clock();
    clock.finished_up_to(20);
    round_now(
        &mut clock,
        PeerSide {
            finished: 9,
            is_in_sync: false,
            ..side(C, OF_C, 0)
        },
    );
    round_now(
        &mut clock,
        PeerSide {
            finished: 7,
            ..side(B, OF_B, 0)
        },
    );
    for (overdue, read_set, covered) in [(20, &five, 0), (3, &three, 3), (20, &three, 7)] {
        clock.cover_by_majority(overdue, own, read_set);
        assert_eq!(clock.advertised().time_of(WriterId::REGISTER), covered);
    }
}

/// Anti-entropy relies on that when it does not report such a round.
#[test]
fn a_repair_that_is_repeated_at_the_same_moment_changes_nothing() {
    let mut clock = clock();
    clock.observe(ENDED);
    let mut moments = BTreeMap::new();
    for (peer, writer) in [(B, OF_B), (B, OF_B), (B, OF_B), (C, OF_C), (C, OF_C)].repeat(3) {
        let before = clock.clone();
        round_now(&mut clock, side(peer, writer, 1));
        if moments.insert(peer, before.moment()) == Some(before.moment()) {
            assert_eq!(clock, before);
        }
    }
    assert_eq!(clock.advertised().time_of(ENDED), CLOSED);
    assert_eq!(moments[&B], clock.moment(), "an idle clock stands still");
}
