use super::{Accepted, Ballot, DecreeMessage};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_base::mutation::{Mutation, is_on};

/// Recovers an acceptor that lost its state, for the decree of one number.
///
/// It first asks for the greatest promised ballot, then for promises under a ballot of a new era. The parent module
/// explains why that is safe.
#[derive(Clone, Hash, Debug)]
pub struct AcceptorRecovery {
    node: NodeId,
    number: u64,
    others: BTreeSet<NodeId>,
    /// The number of other voters that must reply: enough to intersect every majority without this node.
    needed: usize,
    /// The greatest ballot that another voter has promised.
    greatest: Ballot,
    /// [`Ballot::ZERO`] while it asks for the greatest promised ballot.
    ballot: Ballot,
    answers: BTreeMap<NodeId, Option<Accepted>>,
}

/// The result of an acceptor's recovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecoveredPromise {
    /// The number of the decree.
    pub number: u64,
    /// A ballot above every ballot that the acceptor can have promised.
    pub ballot: Ballot,
    /// The decree that the acceptor may have accepted, or a later one that supersedes it.
    pub accepted: Option<Accepted>,
}

impl AcceptorRecovery {
    /// Starts asking the other voters about the decree with this number.
    pub fn new(node: NodeId, voters: &BTreeSet<NodeId>, number: u64) -> AcceptorRecovery {
        let others: BTreeSet<NodeId> = voters.iter().copied().filter(|other| *other != node).collect();
        let mut recovery = AcceptorRecovery {
            node,
            number,
            needed: voters.len().div_ceil(2).min(others.len()),
            others,
            greatest: Ballot::ZERO,
            ballot: Ballot::ZERO,
            answers: BTreeMap::new(),
        };
        recovery.advance();
        recovery
    }

    /// The number of the decree that it asks about.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The requests to send now, and to resend periodically.
    pub fn requests(&self) -> Vec<(NodeId, DecreeMessage)> {
        let request = DecreeMessage::Prepare { number: self.number, ballot: self.ballot };
        let silent = self.others.iter().filter(|other| !self.answers.contains_key(other));
        silent.map(|other| (*other, request.clone())).collect()
    }

    /// Handles another acceptor's reply. Returns `true` if there are new [`AcceptorRecovery::requests`], or
    /// [`AcceptorRecovery::recovered`] has a result.
    pub fn on_reply(&mut self, from: NodeId, answer: &DecreeMessage) -> bool {
        match answer {
            DecreeMessage::Promise { number, ballot, accepted }
                if self.is_current(from, *number, *ballot) =>
            {
                self.answers.insert(from, accepted.clone());
            }
            // An acceptor that knows the number to be decided refuses without a greater promise. That reply does not
            // count.
            DecreeMessage::Refused { number, ballot, promised }
                if self.is_current(from, *number, *ballot) && promised > ballot =>
            {
                self.greatest = self.greatest.max(*promised);
                if self.ballot == Ballot::ZERO {
                    self.answers.insert(from, None);
                } else {
                    self.ask_above();
                    return true;
                }
            }
            DecreeMessage::Promise { .. }
            | DecreeMessage::Refused { .. }
            | DecreeMessage::Accepted { .. }
            | DecreeMessage::Prepare { .. }
            | DecreeMessage::Accept { .. } => return false,
        }
        self.advance()
    }

    /// Stops waiting, because an operator declared that the voters which have not replied lost their state too.
    pub fn accept_losses(&mut self) {
        if self.ballot == Ballot::ZERO {
            self.ballot = Ballot::of_next_era(self.greatest, self.node);
        }
        self.needed = 0;
    }

    /// The result, once enough voters have replied.
    pub fn recovered(&self) -> Option<RecoveredPromise> {
        let is_known = self.ballot != Ballot::ZERO && self.answers.len() >= self.needed;
        is_known.then(|| {
            let accepted = self.answers.values().flatten().max_by_key(|accepted| accepted.ballot).cloned();
            RecoveredPromise { number: self.number, ballot: self.ballot, accepted }
        })
    }

    fn is_current(&self, from: NodeId, number: u64, ballot: Ballot) -> bool {
        self.others.contains(&from) && number == self.number && ballot == self.ballot
    }

    fn advance(&mut self) -> bool {
        let is_enough = self.answers.len() >= self.needed;
        if is_enough && self.ballot == Ballot::ZERO {
            self.ask_above();
        }
        is_enough
    }

    fn ask_above(&mut self) {
        self.ballot = Ballot::of_next_era(self.greatest, self.node);
        if is_on(Mutation::RecoveryWithoutANewBallot) {
            self.ballot = self.greatest;
        }
        self.answers.clear();
    }
}
