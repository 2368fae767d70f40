//! Single interleavings that the search cannot reach.

use super::*;
use crate::conditional::{THREE, at};
use troupe_base::mutation::{Mutation, turn_on};

/// No search is deep enough for the harm that this would do: it takes four decisions.
#[test]
fn a_leader_that_fails_to_finish_an_open_proposal_does_not_use_its_ballot_again() {
    const RACERS: &[Racer] = &[at(1, &[0]), at(0, &[1]), at(0, &[2])];
    let uses_it_again = |mutation| {
        turn_on(mutation);
        let mut cluster = Cluster::new(THREE, RACERS);
        // Delivers Prepare messages until the racer asks its own replica to accept, and returns that message.
        let propose = |cluster: &mut Cluster, racer: usize| loop {
            let is_of_racer =
                |sent: &Rc<Message>| matches!(sent.body, Body::Register { racer: of, .. } if of == racer);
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
        turn_on(None);
        cluster.messages.iter().any(|sent| {
            matches!(&sent.body, Body::Register { racer: 2, request: RegisterRequest::Prepare { ballot, .. }, .. } if *ballot == promised)
        })
    };
    assert!(!uses_it_again(None));
    assert!(uses_it_again(Some(Mutation::BallotKeptOverAnOpenProposal)));
}

fn is_prepare(message: &Message) -> bool {
    matches!(message.body, Body::Register { request: RegisterRequest::Prepare { .. }, .. })
}
