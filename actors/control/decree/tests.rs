//! Concurrent proposers, lost, duplicated and late messages, and crashes between persisting and replying: no number
//! ever has two decrees.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::mutation::{Mutation, turn_on};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// A decree that differs from those of others by its text.
fn decree(number: u64, text: &str, founders: &[u8]) -> Decree {
    let founders = founders.iter().map(|number| node(*number)).collect();
    Decree { number, founders, rows: vec![(text.into(), Vec::new())] }
}

fn voters(nodes: u8) -> BTreeSet<NodeId> {
    (1..=nodes).map(node).collect()
}

struct Cluster {
    random: StdRng,
    /// What is durable at each node.
    acceptors: BTreeMap<NodeId, Acceptor>,
    proposers: BTreeMap<NodeId, Proposer>,
    /// Messages in flight: sender, receiver, message.
    messages: Vec<(NodeId, NodeId, DecreeMessage)>,
    chosen: Vec<Decree>,
    /// What each proposer proposes if nothing was accepted before.
    mine: BTreeMap<NodeId, Decree>,
}

impl Cluster {
    fn new(seed: u64, nodes: u8, proposers: Vec<(Proposer, Decree)>) -> Cluster {
        let acceptors = (1..=nodes).map(|number| (node(number), Acceptor::default())).collect();
        let (proposers, mine): (Vec<_>, Vec<_>) = proposers.into_iter().unzip();
        let proposers = (1..).map(node).zip(proposers).collect();
        let mine = (1..).map(node).zip(mine).collect();
        let random = StdRng::seed_from_u64(seed);
        let (messages, chosen) = (Vec::new(), Vec::new());
        let mut cluster = Cluster { random, acceptors, proposers, messages, chosen, mine };
        for number in 1..=nodes {
            cluster.ask(node(number));
        }
        cluster
    }

    fn ask(&mut self, from: NodeId) {
        let Some(proposer) = self.proposers.get(&from) else { return };
        let requests = proposer.requests().into_iter().map(|(to, message)| (from, to, message));
        self.messages.extend(requests);
    }

    fn deliver(&mut self, (from, to, message): (NodeId, NodeId, DecreeMessage)) {
        let Some(acceptor) = self.acceptors.get_mut(&to) else { return };
        let mut after = acceptor.clone();
        if let Some(answer) = after.answer(message.clone()) {
            match self.random.random_range(0..20) {
                // A crash before the state is durable: nothing happened.
                0 => {}
                // A crash after the state is durable: the reply is lost.
                1 => *acceptor = after,
                _ => {
                    let is_stored = !troupe_base::mutation::is_on(Mutation::AcceptorAnswersBeforePersist)
                        || self.random.random_bool(0.7);
                    if is_stored {
                        *acceptor = after;
                    }
                    self.messages.push((to, from, answer));
                }
            }
            return;
        }
        let Some(proposer) = self.proposers.get_mut(&to) else { return };
        if proposer.on_reply(from, message) {
            proposer.propose(self.mine[&to].clone());
            self.chosen.extend(proposer.chosen().cloned());
            self.ask(to);
        }
    }

    fn step(&mut self) {
        if self.messages.is_empty() || self.random.random_bool(0.05) {
            let number = self.random.random_range(1..=self.acceptors.len());
            self.ask(node(number as u8));
            return;
        }
        let at = self.random.random_range(0..self.messages.len());
        match self.random.random_range(0..10) {
            0 => _ = self.messages.swap_remove(at),
            1 => {
                let doubled = self.messages[at].clone();
                self.deliver(doubled);
            }
            _ => {
                let message = self.messages.swap_remove(at);
                self.deliver(message);
            }
        }
    }

    /// The different decrees that were chosen, as they would be learnt.
    fn decided(&self) -> Vec<&Decree> {
        let mut decided: Vec<&Decree> = Vec::new();
        for decree in &self.chosen {
            if !decided.contains(&decree) {
                decided.push(decree);
            }
        }
        decided
    }
}

fn run(seed: u64, nodes: u8, proposers: Vec<(Proposer, Decree)>) -> Cluster {
    let mut cluster = Cluster::new(seed, nodes, proposers);
    for _ in 0..400 {
        cluster.step();
    }
    cluster
}

fn at_once(nodes: u8, proposers: u8) -> Vec<(Proposer, Decree)> {
    let one = |number: u8| {
        let mine = decree(2, &format!("change {number}"), &[]);
        (Proposer::new(node(number), voters(nodes), 2, 0), mine)
    };
    (1..=proposers).map(one).collect()
}

#[test]
fn operators_who_change_something_at_once_get_one_decree() {
    let mut decided = 0;
    for seed in 0..500 {
        let cluster = run(seed, 5, at_once(5, 3));
        assert!(cluster.decided().len() <= 1, "seed {seed}: {} decrees", cluster.decided().len());
        decided += cluster.decided().len();
    }
    assert!(decided > 230, "{decided} of 500 runs came to a decision");
}

/// Founders overlap in some runs and not in others.
#[test]
fn two_first_decrees_that_share_a_founder_are_never_both_chosen() {
    let groups: [&[u8]; 6] = [&[1, 2, 3], &[3, 4, 5], &[1], &[2, 4], &[1, 2, 3, 4, 5], &[5, 1]];
    let (mut decided, mut apart) = (0, 0);
    for seed in 0..500_u64 {
        let mut random = StdRng::seed_from_u64(seed);
        let proposers = (1..=3).map(|number| {
            let founders = groups[random.random_range(0..groups.len())];
            let mine = decree(1, &format!("layout {number}"), founders);
            (Proposer::founding(node(number), mine.clone(), 0), mine)
        });
        let cluster = run(seed, 5, proposers.collect());
        let mut members = BTreeSet::new();
        for decree in cluster.decided() {
            assert!(
                decree.founders.iter().all(|node| members.insert(*node)),
                "seed {seed}: two share a node"
            );
        }
        decided += usize::from(!cluster.decided().is_empty());
        apart += usize::from(cluster.decided().len() > 1);
    }
    assert!(decided > 165, "{decided} of 500 runs came to a decision");
    assert!(apart > 0, "two clusters without a node in common may form");
}

#[test]
fn every_decree_mutation_is_detected() {
    for mutation in [
        Mutation::DecreeWithoutMajority,
        Mutation::AcceptedDecreeNotReported,
        Mutation::AcceptorAnswersBeforePersist,
    ] {
        turn_on(Some(mutation));
        let found = (0..3_000).any(|seed| run(seed, 5, at_once(5, 3)).decided().len() > 1);
        turn_on(None);
        assert!(found, "{mutation:?}");
    }
}

#[test]
fn a_later_proposer_completes_the_accepted_decree_instead_of_its_own() {
    let (first, second) = (decree(2, "first", &[]), decree(2, "second", &[]));
    let mut acceptors: BTreeMap<NodeId, Acceptor> =
        (1..=3).map(|number| (node(number), Acceptor::default())).collect();
    let mut early = Proposer::new(node(1), voters(3), 2, 0);
    let mut late = Proposer::new(node(2), voters(3), 2, 0);
    let mut talk = |proposer: &mut Proposer, with: &[u8]| {
        for (to, request) in proposer.requests() {
            if with.iter().any(|number| node(*number) == to) {
                let answer = acceptors.get_mut(&to).unwrap().answer(request).unwrap();
                proposer.on_reply(to, answer);
            }
        }
    };
    talk(&mut early, &[1, 2]);
    assert_eq!((early.stage(), early.has_proposed()), (ProposerPhase::Promised, false));
    early.propose(first.clone());
    assert_eq!((early.stage(), early.has_proposed()), (ProposerPhase::Proposed, true));
    talk(&mut early, &[1]);
    assert_eq!(early.stage(), ProposerPhase::Proposed, "one of three is no majority");
    for _ in 0..3 {
        talk(&mut late, &[1, 3]);
        late.propose(second.clone());
    }
    assert_eq!((late.stage(), late.chosen()), (ProposerPhase::Chosen, Some(&first)));
}
