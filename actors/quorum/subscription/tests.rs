use super::core::RemoteState::{Confirmed, Lost, Unconfirmed};
use super::core::WaitStep::{Listen, LoseAt, Wake};
use super::core::{WakeCore, WakeReason, if_unexpired, is_proven, missing_subscriptions};
use std::time::Duration;
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::cluster_time::{ClusterTime, TimeUnknown};
use troupe_base::ids::{NodeId, WriterId};
use troupe_base::limits::RESUBSCRIBE_BACKOFF_MS;
use troupe_causality::{Context, Dot, Expiry, Item, Value};
use troupe_control::layout::{Consistency, ReplicaSet};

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
        ReplicaSet::new(
            &Vec::from_iter(nodes.iter().copied().map(node)),
            Consistency::Consistent,
        )
    };
    let proves = |sets: &[&[u8]], signalled: &[(u8, u64)]| {
        let sets: Vec<_> = sets.iter().copied().map(set).collect();
        is_proven(
            node(1),
            7,
            &signalled
                .iter()
                .map(|(from, hash)| (node(*from), *hash))
                .collect(),
            &sets,
        )
    };
    assert!(proves(&[&[1, 2, 3]], &[(2, 7)]));
    assert!(!proves(&[&[1, 2, 3]], &[(2, 6), (3, 6)]), "another state");
    assert!(!proves(&[&[1, 2, 3]], &[(4, 7)]), "a former replica");
    assert!(!proves(&[&[1, 2, 3, 4]], &[(2, 7)]), "a read quorum");
    assert!(
        !proves(&[&[1, 2, 3], &[1, 3, 4]], &[(2, 7)]),
        "the next version lacks it"
    );
    assert!(proves(&[&[1, 2, 3], &[1, 3, 4]], &[(3, 7)]));
}

#[test]
fn the_loss_of_a_confirmed_subscription_wakes_the_poller_at_once() {
    let mut core = WakeCore::default();
    assert_eq!(core.next_step(Confirmed), Listen);
    assert_eq!(core.next_step(Lost), Wake(WakeReason::Lost));
    assert!(!core.begin_extension(monotonic_now(), Lost));
    assert_eq!(core.next_step(Lost), Wake(WakeReason::Lost));
}

#[test]
fn the_confirmation_of_an_added_subscription_causes_one_more_read() {
    let mut core = WakeCore::default();
    assert!(core.begin_extension(monotonic_now(), Confirmed));
    assert_eq!(core.next_step(Unconfirmed), Listen);
    assert_eq!(core.next_step(Confirmed), Wake(WakeReason::Signalled));
    assert_eq!(core.next_step(Confirmed), Listen);
}

#[test]
fn the_refusal_of_an_added_subscription_is_reported_after_a_pause() {
    let now = monotonic_now();
    let later = now + Duration::from_millis(RESUBSCRIBE_BACKOFF_MS);
    let mut core = WakeCore::default();
    assert!(core.begin_extension(now, Confirmed));
    assert_eq!(core.next_step(Lost), LoseAt(later), "by another node");

    let mut core = WakeCore::default();
    assert!(core.begin_extension(now, Confirmed));
    core.refuse_extension();
    assert_eq!(core.next_step(Confirmed), LoseAt(later), "by this node");
    assert!(!core.begin_extension(later, Confirmed));
    assert_eq!(core.next_step(Confirmed), LoseAt(later), "not postponed");
}

#[test]
fn a_signal_that_a_read_has_taken_wakes_the_poller_once_unless_a_subscription_is_lost() {
    let mut core = WakeCore::default();
    core.keep_signal();
    assert!(core.take_kept_signal(Confirmed));
    assert!(!core.take_kept_signal(Confirmed));

    core.keep_signal();
    assert!(!core.take_kept_signal(Lost));
}

#[test]
fn signals_prove_nothing_unless_this_node_held_the_result_of_the_last_read() {
    let mut core = WakeCore::default();
    assert!(!core.may_prove(), "before the first read");
    core.has_read(true);
    assert!(core.may_prove());
    core.has_read(false);
    assert!(!core.may_prove());
}

#[test]
fn signals_prove_no_value_that_may_have_ended() {
    let is_returned = |expiry, now| {
        let dot = Dot {
            writer: WriterId(1),
            time: 1,
        };
        let value = Value::until(b"v"[..].into(), expiry);
        let mut item = Item::empty();
        item.write(dot, &Context::default(), value);
        if_unexpired(item, now).is_some()
    };
    let at = |unix_ms| ClusterTime::from(WallMs(unix_ms));
    let unknown = ClusterTime {
        latest: Err(TimeUnknown),
        ..at(1_000)
    };

    let expiry = Expiry::at_ms(5_000);
    assert!(is_returned(expiry, at(4_999)));
    assert!(!is_returned(expiry, at(5_000)));
    assert!(!is_returned(expiry, unknown));
    assert!(is_returned(None, unknown), "it never ends");
}
