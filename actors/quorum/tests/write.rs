use crate::write::core::{Coordination, Effect, WriteAttempt};
use troupe_base::ids::NodeId;
use troupe_shard::{UnknownCause, WriteError};
use troupe_transport::{NotSent, Refusal, UnknownResult};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// The effects of a write with two candidates, given the result of each attempt.
fn effects(attempts: impl IntoIterator<Item = WriteAttempt>) -> Vec<Effect> {
    let (mut write, first) = Coordination::start(vec![node(2), node(1)], &[node(1), node(3)]);
    std::iter::once(first)
        .chain(attempts.into_iter().map(|attempt| write.step(attempt)))
        .collect()
}

const NOT_SENT: WriteAttempt =
    WriteAttempt::NoAnswer(troupe_transport::RequestError::NotSent(NotSent::NoLink));
const SILENT: WriteAttempt = WriteAttempt::NoAnswer(troupe_transport::RequestError::Unknown(
    UnknownResult::LinkLost,
));

#[test]
fn the_nearest_replica_coordinates_a_write() {
    assert_eq!(
        effects([WriteAttempt::Local(Ok(()))]),
        [Effect::Ask(node(1)), Effect::Answer(Ok(()))]
    );
    assert_eq!(
        effects([WriteAttempt::Remote(Ok(()))]),
        [Effect::Ask(node(1)), Effect::Answer(Ok(()))]
    );
}

#[test]
fn a_write_that_was_not_applied_is_retried_at_the_next_replica() {
    let not_applied = [
        NOT_SENT,
        WriteAttempt::NoAnswer(Refusal::NotServed.into()),
        WriteAttempt::Local(Err(WriteError::Overloaded)),
        WriteAttempt::Local(Err(WriteError::Stopping)),
        WriteAttempt::Remote(Err(WriteError::Overloaded)),
        WriteAttempt::Remote(Err(WriteError::Stopping)),
        WriteAttempt::Remote(Err(WriteError::NotHere)),
        WriteAttempt::Remote(Err(WriteError::NoCoordinator)),
        WriteAttempt::Remote(Err(WriteError::InsufficientStorage(None))),
        WriteAttempt::Remote(Err(WriteError::Unreadable(None))),
    ];
    for attempt in not_applied {
        let effects = effects([attempt, WriteAttempt::Remote(Ok(()))]);
        assert_eq!(
            effects,
            [
                Effect::Ask(node(1)),
                Effect::Ask(node(2)),
                Effect::Answer(Ok(()))
            ]
        );
    }
}

#[test]
fn an_unknown_outcome_is_not_retried_at_another_replica() {
    let unknown = [
        Effect::Ask(node(1)),
        Effect::Answer(Err(WriteError::Unknown(UnknownCause::Remote))),
    ];
    assert_eq!(effects([SILENT]), unknown);
    assert_eq!(
        effects([WriteAttempt::NoAnswer(Refusal::Failed.into())]),
        unknown
    );
    assert_eq!(
        effects([WriteAttempt::Remote(Err(WriteError::Unknown(
            UnknownCause::Remote
        )))]),
        unknown
    );
    assert!(!WriteError::Unknown(UnknownCause::Remote).is_certainly_not_stored());
}

#[test]
fn the_callers_fault_is_reported_at_once() {
    let too_many = WriteError::TooManyConcurrentValues { max: 3 };
    let answer = [Effect::Ask(node(1)), Effect::Answer(Err(too_many.clone()))];
    assert_eq!(effects([WriteAttempt::Local(Err(too_many))]), answer);
    assert_eq!(
        effects([WriteAttempt::Remote(Err(
            WriteError::TooManyConcurrentValues { max: 3 }
        ))]),
        answer
    );
}

#[test]
fn without_candidates_the_answer_is_the_first_reason_that_one_gave() {
    let last = |attempts: [WriteAttempt; 2]| effects(attempts).pop().unwrap();
    assert_eq!(
        last([NOT_SENT, NOT_SENT]),
        Effect::Answer(Err(WriteError::NoCoordinator))
    );
    assert_eq!(
        last([WriteAttempt::Remote(Err(WriteError::NotHere)), NOT_SENT]),
        Effect::Answer(Err(WriteError::NotHere))
    );
    let full = || WriteAttempt::Remote(Err(WriteError::InsufficientStorage(None)));
    assert_eq!(
        last([full(), NOT_SENT]),
        Effect::Answer(Err(WriteError::InsufficientStorage(None)))
    );
    assert_eq!(
        last([NOT_SENT, full()]),
        Effect::Answer(Err(WriteError::InsufficientStorage(None)))
    );
    for gone in [
        WriteError::Stopping,
        WriteError::NotHere,
        WriteError::NoCoordinator,
    ] {
        let answer = last([WriteAttempt::Remote(Err(gone)), full()]);
        assert_eq!(
            answer,
            Effect::Answer(Err(WriteError::InsufficientStorage(None)))
        );
    }
    assert!(WriteError::InsufficientStorage(None).is_certainly_not_stored());
    assert_eq!(
        Coordination::start(vec![], &[]).1,
        Effect::Answer(Err(WriteError::NoCoordinator))
    );
}

#[test]
fn a_contended_transaction_is_not_retried_at_another_leader() {
    for error in [
        WriteError::Preempted,
        WriteError::NotAdmitted,
        WriteError::QueueFull,
        WriteError::OutOfCandidates,
    ] {
        let effects = effects([WriteAttempt::Remote(Err(error.clone()))]);
        assert_eq!(effects, [Effect::Ask(node(1)), Effect::Answer(Err(error))]);
    }
}
