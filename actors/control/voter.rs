//! What a voter does around its acceptor: it brings proposers up to date, and recovers promises
//! that it has lost.
//!
//! A lost disk, or an older copy of it, looks like one on which nothing was promised. So each
//! promise leaves a trace with the peers: the node's incarnation row, which only the node itself
//! writes, gets a new timestamp in the same transaction and is broadcast before the reply. A node
//! that receives a newer timestamp than it holds has lost its promises.

use super::decree::{Acceptor, AcceptorRecovery, Decree, DecreeMessage};
use super::durable::DurableState;
use super::message::ControlMessage;
use super::state::ControlState;
use super::work::{Action, Job};
use std::collections::VecDeque;
use troupe_base::ids::NodeId;
use troupe_base::limits::{DECREES_KEPT_BYTES_MAX, DECREES_KEPT_MAX};

/// The state of a voter that is not persisted.
#[derive(Debug, Default)]
pub(super) struct Voter {
    recent: RecentDecrees,
    recovery: Option<AcceptorRecovery>,
}

impl Voter {
    pub(super) fn record_applied(&mut self, decree: Decree) {
        self.recent.push(decree);
    }

    /// Answers a peer that asks about another decree than the next. It gets the decrees that it
    /// lacks. If they are no longer kept, or if this node is the one that is behind, an exchange of
    /// digests begins.
    pub(super) fn catch_up(
        &self,
        durable: &DurableState,
        peer: NodeId,
        number: u64,
    ) -> Vec<Action> {
        let Some(missing) = self
            .recent
            .since(number)
            .filter(|_| number <= durable.decided())
        else {
            return vec![Action::Exchange(peer)];
        };
        let messages = missing.map(|decree| ControlMessage::Decided {
            change: None,
            decree: decree.clone(),
        });
        messages
            .map(|message| Action::Send(peer, message))
            .collect()
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.recovery.is_some()
    }

    /// Starts or continues the recovery while the acceptor may not vote on the next decree.
    pub(super) fn tick(&mut self, durable: &DurableState) -> Vec<Action> {
        let next = durable.decided() + 1;
        let voters = durable.state().voters();
        if next == 1 || durable.acceptor().knows_promises(next) || !voters.contains(&durable.node())
        {
            self.recovery = None;
            return Vec::new();
        }
        self.recovery.take_if(|recovery| recovery.number() != next);
        let recovery = self
            .recovery
            .get_or_insert_with(|| AcceptorRecovery::new(durable.node(), &voters, next));
        if recovery.recovered().is_some() {
            return vec![Action::Queue(Job::RestoreAcceptor)];
        }
        let requests = recovery.requests().into_iter();
        requests
            .map(|(to, request)| Action::Send(to, ControlMessage::Decree(request)))
            .collect()
    }

    /// Passes a reply to the recovery. Its next requests are sent at the next tick.
    pub(super) fn on_reply(&mut self, from: NodeId, answer: &DecreeMessage) -> Option<Action> {
        let recovery = self.recovery.as_mut()?;
        let has_ended = recovery.on_reply(from, answer) && recovery.recovered().is_some();
        has_ended.then_some(Action::Queue(Job::RestoreAcceptor))
    }

    /// Ends the recovery with the replies so far. A decree that only nodes with lost disks had
    /// accepted is abandoned.
    pub(super) fn accept_losses(&mut self) -> Option<Action> {
        self.recovery.as_mut()?.accept_losses();
        Some(Action::Queue(Job::RestoreAcceptor))
    }

    /// Ends the recovery, and returns the acceptor to persist if there was a result.
    pub(super) fn restored_acceptor(&mut self, durable: &DurableState) -> Option<Acceptor> {
        let recovered = self.recovery.take()?.recovered()?;
        let mut acceptor = durable.acceptor().clone();
        acceptor.restore(recovered);
        Some(acceptor)
    }
}

/// The acceptor marked as having lost its promises, if the rows gained from a peer have a newer
/// trace of this node.
pub(super) fn acceptor_after_loss(
    durable: &DurableState,
    gained: &ControlState,
) -> Option<Acceptor> {
    gained.incarnations.contains_key(&durable.node()).then(|| {
        let mut acceptor = durable.acceptor().clone();
        acceptor.mark_lost();
        acceptor
    })
}

/// The latest decrees, with consecutive numbers.
#[derive(Debug, Default)]
struct RecentDecrees {
    decrees: VecDeque<Decree>,
    bytes: usize,
}

impl RecentDecrees {
    /// Appends a decree. After a gap in the numbers the log starts again.
    fn push(&mut self, decree: Decree) {
        if self
            .decrees
            .back()
            .is_some_and(|last| last.number + 1 != decree.number)
        {
            *self = RecentDecrees::default();
        }
        self.bytes += bytes(&decree);
        self.decrees.push_back(decree);
        while self.decrees.len() > DECREES_KEPT_MAX || self.bytes > DECREES_KEPT_BYTES_MAX {
            let Some(oldest) = self.decrees.pop_front() else {
                break;
            };
            self.bytes -= bytes(&oldest);
        }
        self.assert_invariants();
    }

    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        match self.decrees.front().zip(self.decrees.back()) {
            Some((oldest, newest)) => debug_assert_eq!(
                newest.number - oldest.number + 1,
                self.decrees.len() as u64,
                "the kept decrees have no gap"
            ),
            None => debug_assert_eq!(self.bytes, 0, "only kept decrees are counted"),
        }
    }

    /// All decrees from `number` on. `None` if the log does not reach back that far.
    fn since(&self, number: u64) -> Option<impl Iterator<Item = &Decree>> {
        let oldest = self.decrees.front()?.number;
        (oldest <= number).then(|| {
            self.decrees
                .iter()
                .filter(move |decree| decree.number >= number)
        })
    }
}

fn bytes(decree: &Decree) -> usize {
    decree
        .rows
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum()
}
