use super::{Ballot, Decree, DecreeMessage, RecoveredPromise};
use serde::{Deserialize, Serialize};
use troupe_base::coverage::{self, Situation};
use troupe_base::mutation::{Mutation, is_on};

/// A decree that was accepted under a ballot.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Accepted {
    /// The greatest ballot under which something was accepted.
    pub ballot: Ballot,
    /// What was accepted.
    pub decree: Box<Decree>,
}

/// A node's promise and accepted decree. The state is durable before a reply is sent.
///
/// Only the newest number is kept: a request for it implies that all earlier numbers are decided, and they are refused
/// from then on. Persisted as postcard, fields in this order.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Acceptor {
    number: u64,
    promised: Ballot,
    accepted: Option<Accepted>,
    /// Promises for this number and later ones may have been lost.
    forgotten_from: Option<u64>,
}

impl Default for Acceptor {
    fn default() -> Acceptor {
        Acceptor { number: 0, promised: Ballot::ZERO, accepted: None, forgotten_from: None }
    }
}

impl Acceptor {
    /// The reply to a proposer's request, to be sent once this state is durable. `None` if the message is not a
    /// request, or if promises for its number may have been lost.
    pub fn answer(&mut self, message: DecreeMessage) -> Option<DecreeMessage> {
        match message {
            DecreeMessage::Prepare { number, ballot } => {
                self.knows_promises(number).then(|| self.prepare(number, ballot))
            }
            DecreeMessage::Accept { ballot, decree } => {
                self.knows_promises(decree.number).then(|| self.accept(ballot, decree))
            }
            DecreeMessage::Promise { .. }
            | DecreeMessage::Accepted { .. }
            | DecreeMessage::Refused { .. } => None,
        }
    }

    /// The decree that was accepted for a number and may have been chosen.
    pub fn accepted(&self, number: u64) -> Option<&Accepted> {
        self.accepted.as_ref().filter(|_| self.number == number)
    }

    /// Records that this state may be older than the node's promises, because its disk was lost or restored from a
    /// copy.
    pub fn mark_lost(&mut self) {
        self.forgotten_from = Some(0);
    }

    /// Whether all promises and accepted decrees for this number are known.
    pub fn knows_promises(&self, number: u64) -> bool {
        self.forgotten_from.is_none_or(|from| number < from) || is_on(Mutation::RecoveringAcceptorPromises)
    }

    /// Restores the state for one decree number from a finished recovery.
    pub fn restore(&mut self, recovered: RecoveredPromise) {
        coverage::reach(Situation::AcceptorRecallsPromises);
        let RecoveredPromise { number, ballot, accepted } = recovered;
        self.advance_to(number);
        if number < self.number {
            return;
        }
        // If nothing was accepted, nothing was chosen, so no proposer can have asked for a promise about the next
        // number.
        self.forgotten_from = accepted.is_some().then(|| number + 1);
        self.promised = self.promised.max(ballot);
        self.accepted =
            self.accepted.take().into_iter().chain(accepted).max_by_key(|accepted| accepted.ballot);
    }

    fn prepare(&mut self, number: u64, ballot: Ballot) -> DecreeMessage {
        self.advance_to(number);
        if number < self.number || ballot < self.promised {
            return DecreeMessage::Refused { number, ballot, promised: self.promised };
        }
        self.promised = ballot;
        let accepted = if is_on(Mutation::AcceptedDecreeNotReported) { None } else { self.accepted.clone() };
        DecreeMessage::Promise { number, ballot, accepted }
    }

    fn accept(&mut self, ballot: Ballot, decree: Box<Decree>) -> DecreeMessage {
        let number = decree.number;
        self.advance_to(number);
        if number < self.number || ballot < self.promised {
            return DecreeMessage::Refused { number, ballot, promised: self.promised };
        }
        self.promised = ballot;
        self.accepted = Some(Accepted { ballot, decree });
        DecreeMessage::Accepted { number, ballot }
    }

    fn advance_to(&mut self, number: u64) {
        if number > self.number {
            *self = Acceptor { number, forgotten_from: self.forgotten_from, ..Acceptor::default() };
        }
    }
}
