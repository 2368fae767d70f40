//! Whether this node still knows what it promised about the next layout version, and how it comes to know it again.
//!
//! A lost disk, or an older copy of it, looks like one on which nothing was promised. So each promise leaves a trace with the
//! peers: the row of the node's incarnation, which only the node itself writes, is stamped anew in the same transaction and sent
//! to all before the answer. Whoever is told of a newer one than it holds has lost its memory.

use super::{ControlCore, Effect, InFlight, Job, Then};
use crate::clock::WallMs;
use crate::control::decree::{Acceptor, AcceptorRecovery, DecreeMessage};
use crate::control::merge::Latest;
use crate::control::message::ControlMessage;
use crate::control::rows::acceptor_row;
use crate::control::state::ControlState;
use crate::ids::NodeId;

impl ControlCore {
    /// Whether the acceptor may answer for a decree number. It must first agree with a majority, which reveals lost
    /// promises. The first decree has no voters to ask.
    pub(super) fn may_promise(&self, number: u64) -> bool {
        match number {
            1 => self.has_joined && self.place.cluster.is_none(),
            _ => self.knows_its_losses(),
        }
    }

    /// Persists the acceptor's state together with a new stamp on this node's incarnation row.
    pub(super) fn persist_acceptor(&mut self, now: WallMs, acceptor: Acceptor, then: Then) -> Effect {
        let mut delta = ControlState::default();
        // A node that is wiped before the first layout counts as a new node.
        if self.place.decided > 0 {
            let stamp = self.next_stamp(now);
            let trace = Latest::after(self.state.incarnations.get(&self.node), stamp, self.incarnation);
            delta.incarnations.insert(self.node, trace);
        }
        let mut rows = delta.to_rows();
        rows.push(acceptor_row(&acceptor));
        self.in_flight = Some(InFlight { delta, acceptor: Some(acceptor), then, ..InFlight::default() });
        self.persist_effect(rows)
    }

    /// The acceptor marked as having lost its promises, if a peer's rows have a newer incarnation stamp for this node.
    pub(super) fn forgetful_acceptor(&self, gained: &ControlState, then: &Then) -> Option<Acceptor> {
        let is_lost = matches!(then, Then::Compare(_)) && gained.incarnations.contains_key(&self.node);
        is_lost.then(|| {
            let mut acceptor = self.acceptor.clone();
            acceptor.mark_lost();
            acceptor
        })
    }

    /// Starts or continues the acceptor's recovery while it may not vote on the next decree.
    pub(super) fn recall_again(&mut self, now: WallMs) -> Vec<Effect> {
        let (next, voters) = (self.place.decided + 1, self.state.voters());
        if next == 1 || self.acceptor.knows_promises(next) || !voters.contains(&self.node) {
            self.heard.outdate_if(self.recall.take().is_some());
            return Vec::new();
        }
        if self.recall.as_ref().is_none_or(|recall| recall.number() != next) {
            self.recall = Some(AcceptorRecovery::new(self.node, &voters, next));
            self.heard.outdate();
        }
        let Some(recall) = &self.recall else { return Vec::new() };
        if recall.recovered().is_some() {
            self.waiting.push_back(Job::RestoreAcceptor);
            return Vec::new();
        }
        let questions = recall.requests().into_iter();
        questions.map(|(to, question)| self.send(now, to, ControlMessage::Decree(question))).collect()
    }

    /// Ends the recovery with the replies so far. A decree that only nodes with lost disks had accepted is abandoned.
    pub(super) fn accept_lost_promises(&mut self) -> Vec<Effect> {
        if let Some(recall) = &mut self.recall {
            recall.accept_losses();
            self.waiting.push_back(Job::RestoreAcceptor);
        }
        Vec::new()
    }

    /// Passes a reply to the recovery. Its next requests are sent at the next tick.
    pub(super) fn hear_recalled(&mut self, from: NodeId, answer: &DecreeMessage) {
        let has_news = self.recall.as_mut().is_some_and(|recall| recall.on_reply(from, answer));
        if has_news && self.recall.as_ref().is_some_and(|recall| recall.recovered().is_some()) {
            self.waiting.push_back(Job::RestoreAcceptor);
        }
    }

    pub(super) fn restore(&mut self, now: WallMs) -> Option<Effect> {
        let recalled = self.recall.take()?.recovered()?;
        let mut acceptor = self.acceptor.clone();
        acceptor.restore(recalled);
        Some(self.persist_acceptor(now, acceptor, Then::Spread))
    }
}
