use super::core::{Effect, Event, PollCore};

/// Feeds events to a new poll and returns its effects, the first one included.
fn wishes(events: &[Event]) -> Vec<Option<Effect>> {
    let (mut poll, first) = PollCore::start();
    std::iter::once(Some(first))
        .chain(events.iter().map(|event| poll.step(*event)))
        .collect()
}

const NEWS: Event = Event::ReadDone { has_changes: true };
const NO_NEWS: Event = Event::ReadDone { has_changes: false };

#[test]
fn a_poll_subscribes_then_reads_then_waits() {
    assert_eq!(
        wishes(&[Event::Subscribed, NO_NEWS, Event::Signalled, NEWS]),
        [
            Some(Effect::Subscribe),
            Some(Effect::Read),
            Some(Effect::Wait),
            Some(Effect::Read),
            Some(Effect::AnswerChanges)
        ]
    );
}

#[test]
fn a_signal_during_a_read_causes_another_read() {
    assert_eq!(
        wishes(&[Event::Subscribed, Event::Signalled, NO_NEWS, NO_NEWS]),
        [
            Some(Effect::Subscribe),
            Some(Effect::Read),
            None,
            Some(Effect::Read),
            Some(Effect::Wait)
        ]
    );
}

#[test]
fn a_poll_that_times_out_reads_once_more() {
    assert_eq!(
        wishes(&[Event::Subscribed, NO_NEWS, Event::TimeIsUp, NO_NEWS]),
        [
            Some(Effect::Subscribe),
            Some(Effect::Read),
            Some(Effect::Wait),
            Some(Effect::Read),
            Some(Effect::AnswerNotModified)
        ]
    );
    assert_eq!(
        wishes(&[Event::Subscribed, NO_NEWS, Event::TimeIsUp, NEWS]).last(),
        Some(&Some(Effect::AnswerChanges))
    );
}

#[test]
fn a_poll_that_times_out_early_still_subscribes_and_reads() {
    assert_eq!(
        wishes(&[Event::TimeIsUp, Event::Subscribed, NO_NEWS]),
        [
            Some(Effect::Subscribe),
            None,
            Some(Effect::Read),
            Some(Effect::AnswerNotModified)
        ]
    );
}

#[test]
fn a_poll_that_lost_a_replica_subscribes_and_reads_again() {
    let lost_while_waiting = [
        Event::Subscribed,
        NO_NEWS,
        Event::Lost,
        Event::Subscribed,
        NO_NEWS,
    ];
    let expected = [
        Some(Effect::Subscribe),
        Some(Effect::Read),
        Some(Effect::Wait),
        Some(Effect::Subscribe),
        Some(Effect::Read),
        Some(Effect::Wait),
    ];
    assert_eq!(wishes(&lost_while_waiting), expected);
    assert_eq!(
        wishes(&[Event::Subscribed, Event::Lost, NO_NEWS, Event::Subscribed]),
        [
            Some(Effect::Subscribe),
            Some(Effect::Read),
            None,
            Some(Effect::Subscribe),
            Some(Effect::Read)
        ]
    );
}
