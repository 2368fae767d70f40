use crate::poll::core::{Effect, Event, PollCore, is_proven, missing_subscriptions};
use troupe_base::ids::NodeId;
use troupe_base::mutation::{Mutation, turn_on};
use troupe_control::layout::{Consistency, ReplicaSet};

/// Feeds events to a new poll and returns its effects, the first one included.
fn wishes(events: &[Event]) -> Vec<Option<Effect>> {
    let (mut poll, first) = PollCore::start();
    std::iter::once(Some(first)).chain(events.iter().map(|event| poll.step(*event))).collect()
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
        [Some(Effect::Subscribe), Some(Effect::Read), None, Some(Effect::Read), Some(Effect::Wait)]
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
        [Some(Effect::Subscribe), None, Some(Effect::Read), Some(Effect::AnswerNotModified)]
    );
}

#[test]
fn a_poll_that_lost_a_replica_subscribes_and_reads_again() {
    let lost_while_waiting = [Event::Subscribed, NO_NEWS, Event::Lost, Event::Subscribed, NO_NEWS];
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
        [Some(Effect::Subscribe), Some(Effect::Read), None, Some(Effect::Subscribe), Some(Effect::Read)]
    );
    turn_on(Some(Mutation::LostReplicaNotReadAgain));
    let found = wishes(&lost_while_waiting);
    turn_on(None);
    assert_ne!(found, expected);
}

#[test]
fn a_poll_subscribes_until_a_read_quorum_is_both_read_and_subscribed() {
    let [a, b, c] = [1, 2, 3].map(|number| NodeId([number; 32]));
    let missing = |readers: &[NodeId], quorum, subscribed: &[NodeId]| {
        missing_subscriptions(readers, quorum, |node| subscribed.contains(&node))
    };
    assert_eq!(missing(&[a, b], 2, &[a, b]), []);
    assert_eq!(missing(&[c, b, a], 2, &[a, b]), []);
    // A write that a and c acknowledge need not reach b.
    assert_eq!(missing(&[b, c], 2, &[a, b]), [c]);
    assert_eq!(missing(&[b, c], 1, &[a]), [b]);
    assert_eq!(missing(&[], 1, &[a]), [], "a sole replica");
}

#[test]
fn signals_prove_a_state_only_with_a_write_quorum_of_every_live_version() {
    let node = |number: u8| NodeId([number; 32]);
    let set = |nodes: &[u8]| {
        ReplicaSet::new(&Vec::from_iter(nodes.iter().copied().map(node)), Consistency::Consistent)
    };
    let proves = |sets: &[&[u8]], signalled: &[(u8, u64)]| {
        let sets: Vec<_> = sets.iter().copied().map(set).collect();
        is_proven(node(1), 7, &signalled.iter().map(|(from, hash)| (node(*from), *hash)).collect(), &sets)
    };
    assert!(proves(&[&[1, 2, 3]], &[(2, 7)]));
    assert!(!proves(&[&[1, 2, 3]], &[(2, 6), (3, 6)]), "another state");
    assert!(!proves(&[&[1, 2, 3]], &[(4, 7)]), "a former replica");
    assert!(!proves(&[&[1, 2, 3, 4]], &[(2, 7)]), "a read quorum");
    assert!(!proves(&[&[1, 2, 3], &[1, 3, 4]], &[(2, 7)]), "the next version lacks it");
    assert!(proves(&[&[1, 2, 3], &[1, 3, 4]], &[(3, 7)]));
}
