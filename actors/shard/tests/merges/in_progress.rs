//! Tests of values in flight, which a digest comparison does not see but which some replica will
//! store.

use super::*;
use troupe_causality::CLOSED;

fn refused(batch: u64) -> Event {
    Event::Persisted {
        batch: BatchId(batch),
        result: Err(PersistError::Full(CommitError::MapFull)),
    }
}

fn answered(batch: u64, peer: NodeId) -> Event {
    Event::PeerAnswered {
        batch: BatchId(batch),
        peer,
        durable: true,
    }
}

impl Replica {
    fn in_progress(&self) -> Vec<WriterId> {
        self.core.in_progress().collect()
    }

    /// Compares with each of the other replicas now, and finds no difference.
    fn is_compared(&mut self) {
        for side in [side(B, THEIRS, 0), side(C, WriterId(78), 0)] {
            let others = [B, C].into();
            let in_progress = self.core.in_progress().collect();
            let clock = Context::empty();
            let began = self.core.clock().moment();
            let end = RepairEnd {
                began,
                side,
                others,
                in_progress,
                is_answer: true,
                clock,
                register: Default::default(),
            };
            self.step(Event::RepairStored(end));
        }
    }
}

#[test]
fn values_are_in_flight_until_they_are_stored() {
    let mut replica = Replica::new();
    replica.merge(&states("k", &value(THEIRS, 5, b"v"), Context::empty()));
    assert_eq!(replica.in_progress(), [THEIRS]);
    let mine = replica.core.clock().writer();
    replica.write("k", &Context::empty(), b"mine");
    assert_eq!(replica.in_progress().len(), 2);
    replica.commit();
    assert_eq!(replica.in_progress(), vec![]);
    replica.merge(&states("k", &value(THEIRS, 5, b"v"), context(&[(mine, 1)])));
    assert_eq!(replica.in_progress(), vec![], "nothing is new");
}

/// Regression: a replica closed its writer id at once, and so declared dead a value that another
/// replica was about to store and return.
#[test]
fn a_writer_stays_open_while_other_replicas_may_store_what_was_refused_here() {
    let mut replica = Replica::new();
    let mine = replica.core.clock().writer();
    replica.write("k", &Context::empty(), b"sent");
    replica.step(refused(0));
    replica.step(answered(0, C));
    replica.is_compared();
    assert_eq!(replica.in_progress(), [mine], "B has not answered");
    assert_ne!(replica.core.clock().advertised().time_of(mine), CLOSED);
    replica.step(answered(0, B));
    assert_eq!(replica.in_progress(), vec![]);
    replica.is_compared();
    assert_eq!(replica.core.clock().advertised().time_of(mine), CLOSED);
}

#[test]
fn a_refused_merge_is_in_flight_with_a_write_that_was_built_on_it() {
    let mut replica = Replica::new();
    replica.merge(&states("k", &value(THEIRS, 5, b"theirs"), Context::empty()));
    replica.write("k", &Context::empty(), b"mine");
    replica.step(refused(0));
    replica.step(refused(1));
    assert!(
        replica.in_progress().contains(&THEIRS),
        "the write took it to B and C"
    );
    replica.step(answered(1, B));
    replica.step(answered(1, C));
    assert_eq!(replica.in_progress(), vec![]);
}
