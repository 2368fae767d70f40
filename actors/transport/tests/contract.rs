//! Tests of the guarantees that every transport must provide.

use crate::echo::Call;
use crate::world::{InMemory, OverTcp, TIMEOUT, World};
use bytes::Bytes;
use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_base::limits::MESSAGE_BYTES_MAX;
use troupe_transport::{Link, NotSent, Refusal, RequestError, Subsystem, UnknownResult};

macro_rules! contract {
    ($($(#[$doc:meta])* $name:ident;)*) => {
        mod memory {
            use super::*;
            $(#[tokio::test] async fn $name() { super::$name(InMemory::new()).await; })*
        }

        mod tcp {
            use super::*;
            $(#[tokio::test] async fn $name() { super::$name(OverTcp::default()).await; })*
        }
    };
}

contract! {
    a_request_is_answered_over_either_link_and_both_ways;
    bodies_of_all_lengths_arrive_as_they_are;
    a_refusal_carries_its_reason;
    a_one_way_message_arrives_with_its_sender;
    an_unanswered_request_ends_at_its_deadline;
    a_request_is_sent_although_its_future_is_dropped;
    a_peer_that_stops_ends_what_waits_and_comes_back_in_a_new_run;
    what_cannot_be_sent_is_not_sent;
    a_request_that_waits_holds_up_no_other;
    requests_of_many_threads_are_answered_each_by_its_own_answer;
}

async fn a_request_is_answered_over_either_link_and_both_ways(mut world: impl World) {
    let mut a = world.start(1, 5).await;
    let mut b = world.start(2, 6).await;
    for link in Link::ALL {
        let body = Bytes::from_static(b"hello");
        let answer = a
            .peers
            .request(b.id, link, Subsystem::Merge, body.clone(), TIMEOUT)
            .await;
        assert_eq!(answer, Ok(body.clone()));
        while b.next_message().await != Call::Request(a.id, body.clone()) {}
        let answer = b
            .peers
            .request(a.id, link, Subsystem::Merge, body.clone(), TIMEOUT)
            .await;
        assert_eq!(answer, Ok(body.clone()));
        while a.next_message().await != Call::Request(b.id, body.clone()) {}
    }
    for (node, peer, boot) in [(&a, b.id, 6), (&b, a.id, 5)] {
        let links = node.peers.links();
        let state = &links[&peer];
        assert!(state.is_up && state.addr.is_some(), "{state:?}");
        assert_eq!(state.boot, boot);
        assert_eq!(links.len(), 1);
    }
}

async fn bodies_of_all_lengths_arrive_as_they_are(mut world: impl World) {
    let a = world.start(1, 1).await;
    let b = world.start(2, 1).await;
    for length in [0, 1, 1000, 65_535, 65_536, 65_537, 1 << 20, 9 << 20] {
        let body: Bytes = (0..=250).cycle().take(length).collect();
        let answer = a
            .peers
            .request(b.id, Link::Bulk, Subsystem::Merge, body.clone(), TIMEOUT)
            .await;
        assert!(answer == Ok(body), "{length} bytes come back as they were");
    }
}

async fn a_refusal_carries_its_reason(mut world: impl World) {
    let a = world.start(1, 1).await;
    let b = world.start(2, 1).await;
    assert_eq!(
        a.ask(b.id, "refuse").await,
        Err(RequestError::Refused(Refusal::Busy))
    );
    let answer = a
        .peers
        .request(
            b.id,
            Link::Request,
            Subsystem::Control,
            Bytes::new(),
            TIMEOUT,
        )
        .await;
    assert_eq!(answer, Err(RequestError::Refused(Refusal::NotServed)));
}

async fn a_one_way_message_arrives_with_its_sender(mut world: impl World) {
    let a = world.start(1, 1).await;
    let mut b = world.start(2, 1).await;
    a.peers
        .tell(b.id, Subsystem::Merge, Bytes::from_static(b"news"))
        .expect("it is sent");
    while b.next_message().await != Call::Tell(a.id, Bytes::from_static(b"news")) {}
}

async fn an_unanswered_request_ends_at_its_deadline(mut world: impl World) {
    let a = world.start(1, 1).await;
    let b = world.start(2, 1).await;
    let deadline = Duration::from_millis(300);
    let before = monotonic_now();
    let body = Bytes::from_static(b"never");
    let result = a
        .peers
        .request(b.id, Link::Request, Subsystem::Merge, body, deadline)
        .await;
    assert_eq!(result, Err(UnknownResult::Deadline.into()));
    assert!(before.elapsed() >= deadline);
}

async fn a_request_is_sent_although_its_future_is_dropped(mut world: impl World) {
    let a = world.start(1, 1).await;
    let mut b = world.start(2, 1).await;
    drop(a.ask(b.id, "dropped"));
    while b.next_message().await != Call::Request(a.id, Bytes::from_static(b"dropped")) {}
    assert_eq!(a.ask(b.id, "next").await, Ok("next".into()));
}

async fn a_peer_that_stops_ends_what_waits_and_comes_back_in_a_new_run(mut world: impl World) {
    let mut a = world.start(1, 1).await;
    let mut b = world.start(2, 1).await;
    a.wait_for_link(b.id, true).await;
    let waiting = a.ask(b.id, "never");
    while b.next_message().await != Call::Request(a.id, Bytes::from_static(b"never")) {}
    world.stop(&b).await;
    assert_eq!(waiting.await, Err(UnknownResult::LinkLost.into()));
    a.wait_for_link(b.id, false).await;
    assert_eq!(a.ask(b.id, "x").await, Err(NotSent::NoLink.into()));
    assert_eq!(b.ask(a.id, "x").await, Err(NotSent::Stopping.into()));
    assert!(!a.peers.links().get(&b.id).is_some_and(|state| state.is_up));
    let b = world.start(2, 2).await;
    a.wait_for_link(b.id, true).await;
    assert_eq!(a.ask(b.id, "x").await, Ok("x".into()));
    assert_eq!(a.peers.links()[&b.id].boot, 2);
}

async fn what_cannot_be_sent_is_not_sent(mut world: impl World) {
    let a = world.start(1, 1).await;
    let b = world.start(2, 1).await;
    let unknown_peer = NodeId([99; 32]);
    assert_eq!(a.ask(unknown_peer, "x").await, Err(NotSent::NoLink.into()));
    assert_eq!(
        a.ask(a.id, "x").await,
        Err(NotSent::NoLink.into()),
        "a node has no link to itself"
    );
    let body = Bytes::from(vec![0; MESSAGE_BYTES_MAX + 1]);
    assert_eq!(
        a.peers.tell(b.id, Subsystem::Merge, body.clone()),
        Err(NotSent::TooLong)
    );
    let result = a
        .peers
        .request(b.id, Link::Bulk, Subsystem::Merge, body, TIMEOUT)
        .await;
    assert_eq!(result, Err(NotSent::TooLong.into()));
}

async fn a_request_that_waits_holds_up_no_other(mut world: impl World) {
    let a = world.start(1, 1).await;
    let b = world.start(2, 1).await;
    let waiting: Vec<_> = (0..100).map(|_| a.ask(b.id, "wait")).collect();
    assert_eq!(a.ask(b.id, "x").await, Ok("x".into()));
    for result in waiting {
        b.echo.go_on.notify_one();
        assert_eq!(result.await, Ok("wait".into()));
    }
}

async fn requests_of_many_threads_are_answered_each_by_its_own_answer(mut world: impl World) {
    let a = world.start(1, 1).await;
    let b = world.start(2, 1).await;
    let threads = (0..4).map(|thread: u32| {
        let peers = a.peers.clone();
        let to = b.id;
        tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .build()
                .expect("a runtime can be built");
            let requests = (0..500u32).map(|number| {
                let body = Bytes::from([thread.to_be_bytes(), number.to_be_bytes()].concat());
                let result =
                    peers.request(to, Link::Request, Subsystem::Merge, body.clone(), TIMEOUT);
                (body, result)
            });
            for (body, result) in requests.collect::<Vec<_>>() {
                assert_eq!(runtime.block_on(result), Ok(body));
            }
        })
    });
    for thread in threads.collect::<Vec<_>>() {
        thread.await.expect("it ends well");
    }
}
