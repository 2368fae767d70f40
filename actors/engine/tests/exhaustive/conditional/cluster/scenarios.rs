//! Scripted tests of individual interleavings that the exhaustive search cannot reach.

use super::*;
use crate::conditional::{THREE, at};
use troupe_store::committer::PersistError;

/// No search is deep enough for the harm that this would do: it takes four decisions.
#[test]
fn a_leader_that_fails_to_finish_an_open_proposal_does_not_use_its_ballot_again() {
    const RACERS: &[Racer] = &[at(1, &[0]), at(0, &[1]), at(0, &[2])];
    let mut cluster = Cluster::new(THREE, RACERS);
    // Delivers Prepare messages until the racer asks its own replica to accept, and returns
    // that message.
    let propose = |cluster: &mut Cluster, racer: usize| loop {
        let is_of_racer = |sent: &Rc<Message>| matches!(sent.body, Body::Register { racer: of, .. } if of == racer);
        let message = cluster
            .messages
            .iter()
            .position(|sent| is_of_racer(sent) && (sent.to == sent.from || is_prepare(sent)));
        let message = message.expect("the racer is at work");
        if !is_prepare(&cluster.messages[message]) {
            return message;
        }
        cluster.apply(Step::Arrive { message });
    };
    cluster.apply(Step::Begin);
    let message = propose(&mut cluster, 0);
    cluster.apply(Step::Arrive { message });
    cluster.apply(Step::Begin);
    let message = propose(&mut cluster, 1);
    cluster.apply(Step::TimeOut { message });
    let promised = cluster.nodes[0].shard.register().promised;
    cluster.apply(Step::Begin);
    let uses_it_again = cluster.messages.iter().any(|sent| {
            matches!(&sent.body, Body::Register { racer: 2, request: RegisterRequest::Prepare { ballot, .. }, .. } if *ballot == promised)
        });
    assert!(!uses_it_again);
}

/// The search commits at once. If this commit failed, the new replica would keep a value that was
/// never chosen.
#[test]
fn a_plain_write_does_not_spread_what_a_sole_replica_has_yet_to_commit() {
    const RACERS: &[Racer] = &[Racer {
        versions: 1,
        ..at(0, &[])
    }];
    let mut cluster = Cluster::new(&[&[0], &[0, 1]], RACERS);
    cluster.apply(Step::Begin);
    cluster.apply(Step::Arrive { message: 0 });
    let Body::Register { request, .. } = &cluster.messages[0].body else {
        panic!("the leader proposes")
    };
    for result in [Ok(()), Err(PersistError::Fenced)] {
        let mut node = Node::clone(&cluster.nodes[0]);
        let staged = node.shard.stage_register(
            NOW,
            request,
            true,
            &mut |_| Ok(None),
            &|_| Ok(IdempotencyState::Unseen),
            None,
        );
        let effects = node.shard.step(Event::Submit {
            request: RequestId(0),
            staged: staged.unwrap().0,
        });
        let [Effect::Persist { batch, .. }] = effects[..] else {
            panic!("{effects:?}")
        };
        let refusal = |node: &Node, layout: usize| {
            node.clone()
                .stage_plain(1, cluster.layouts[layout].clone())
                .err()
        };
        assert_eq!(
            (refusal(&node, 0), refusal(&node, 1)),
            (None, Some(WriteError::Overloaded))
        );
        node.shard.step(Event::Persisted { batch, result });
        assert_eq!(refusal(&node, 1), None);
    }
}

fn is_prepare(message: &Message) -> bool {
    matches!(
        message.body,
        Body::Register {
            request: RegisterRequest::Prepare { .. },
            ..
        }
    )
}
