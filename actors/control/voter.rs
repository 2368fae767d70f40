//! A voter's duties besides the Paxos acceptor itself: bringing lagging proposers up to date, and
//! recovering lost promises.
//!
//! A node cannot tell from a wiped or rolled-back disk that it has made promises. Each promise
//! therefore leaves evidence with the peers: the node's incarnation row, which only the node itself
//! writes, gets a new timestamp in the same commit and is broadcast before the reply. If a node
//! receives its own row with a newer timestamp than it has stored, it has lost promises.

use super::decree::{Acceptor, AcceptorRecovery, Decree, DecreeMessage};
use super::durable::DurableState;
use super::message::ControlMessage;
use super::state::ControlState;
use super::work::{Action, Job};
use std::collections::VecDeque;
use troupe_base::ids::NodeId;
use troupe_base::limits::{DECREES_KEPT_BYTES_MAX, DECREES_KEPT_MAX};

/// A voter's in-memory state: the recent decrees that it can send to lagging peers, and any
/// recovery of lost Paxos promises that is in progress.
#[derive(Debug, Default)]
pub(super) struct Voter {
    recent: RecentDecrees,
    recovery: Option<AcceptorRecovery>,
}

impl Voter {
    pub(super) fn record_applied(&mut self, decree: Decree) {
        self.recent.push(decree);
    }

    /// Handles a Paxos request from `peer` for a decree `number` that is not this node's next
    /// number. If the peer is behind, sends it the missing decrees. Starts a digest exchange
    /// instead if those decrees are no longer cached, or if this node is behind.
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

    /// Starts or continues the recovery of lost Paxos promises, if this node is a voter and may
    /// have lost promises for the next decree. Returns the requests to send, or the job that stores
    /// the result.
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

    /// Passes an acceptor's reply to the recovery of lost promises, if a recovery is in progress.
    /// Returns the job that stores the result once the recovery is complete. Any further requests
    /// are sent at the next tick.
    pub(super) fn on_reply(&mut self, from: NodeId, answer: &DecreeMessage) -> Option<Action> {
        let recovery = self.recovery.as_mut()?;
        let has_ended = recovery.on_reply(from, answer) && recovery.recovered().is_some();
        has_ended.then_some(Action::Queue(Job::RestoreAcceptor))
    }

    /// Completes the recovery of lost promises with the replies received so far, and returns the
    /// job that stores the result. Returns `None` if no recovery is in progress. A decree that only
    /// the voters with lost disks had accepted is abandoned.
    pub(super) fn accept_losses(&mut self) -> Option<Action> {
        self.recovery.as_mut()?.accept_losses();
        Some(Action::Queue(Job::RestoreAcceptor))
    }

    /// Ends the recovery of lost promises, and returns the restored acceptor state to persist.
    /// Returns `None` if no recovery was complete.
    pub(super) fn restored_acceptor(&mut self, durable: &DurableState) -> Option<Acceptor> {
        let recovered = self.recovery.take()?.recovered()?;
        let mut acceptor = durable.acceptor().clone();
        acceptor.restore(recovered);
        Some(acceptor)
    }
}

/// Returns a copy of the acceptor that is marked as having lost its promises, if the new rows
/// `gained` from a peer include this node's own incarnation row. Only this node writes that row, so
/// a newer version at a peer proves a local data loss. Returns `None` otherwise.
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

/// A bounded in-memory log of the most recently applied decrees, with consecutive numbers. Used to
/// bring lagging peers up to date.
#[derive(Debug, Default)]
struct RecentDecrees {
    decrees: VecDeque<Decree>,
    bytes: usize,
}

impl RecentDecrees {
    /// Appends `decree`, and evicts the oldest decrees if the log exceeds its limits. Clears the
    /// log first if the decree's number does not directly follow the last entry.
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
