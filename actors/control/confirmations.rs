//! Waits for peers to confirm a change that this node has stored, and then responds to the caller.
//!
//! A decree (a change agreed by Paxos) must be confirmed by a majority of the voters. Every change
//! also waits briefly for all other connected nodes, because the caller's next request may go to
//! any of them. That additional wait never makes a change fail.

use super::command::{Command, ControlError};
use super::decree::Decree;
use super::durable::DurableState;
use super::event::RequestId;
use super::limits::STRAGGLER_TICKS_MAX;
use super::message::ControlMessage;
use super::peers::KnownPeers;
use super::proposals::PendingCommand;
use super::work::Action;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_base::limits::CONTROL_CONFIRM_S;

/// The changes that this node has stored locally and that are waiting for confirmations from peers.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// The waiting changes, keyed by a node-local change number that peers echo in their
    /// confirmations.
    unconfirmed: BTreeMap<u64, UnconfirmedChange>,
    next_change: u64,
}

#[derive(Debug)]
struct UnconfirmedChange {
    /// The request to respond to. `None` if the node submitted the command itself.
    request: Option<RequestId>,
    /// The chosen decree, which is resent to peers that have not confirmed it. `None` for a change
    /// that spreads by gossip and needs no majority.
    decree: Option<Decree>,
    held_by: BTreeSet<NodeId>,
    since_ms: u64,
    /// The number of ticks to skip before the decree is resent.
    backoff_ticks: u32,
    /// The remaining number of ticks to wait for the other connected nodes after a majority has
    /// confirmed the change.
    straggler_ticks: u32,
}

impl Confirmations {
    /// Returns the actions that send a chosen decree to all connected peers. If `pending` is the
    /// local command behind the decree, also starts to count the peers' confirmations.
    pub(super) fn announce(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        decree: Decree,
        pending: Option<PendingCommand>,
        uptime_ms: u64,
    ) -> Vec<Action> {
        // A competing proposer's decree comes from a peer's promise, so it may have any number.
        debug_assert!(
            pending.is_none() || decree.number <= durable.decided(),
            "a command's decree is durable before it is announced"
        );

        let number = pending.as_ref().map(|_| self.next_change);
        let mut actions = send_decree(&decree, number, peers.linked().iter());

        if let Some(pending) = pending {
            // A node that has not learned that a bucket is closed may acknowledge a write after the
            // caller has found the bucket empty. `CloseBucket` therefore waits for all connected
            // nodes until the confirmation timeout.
            let straggler_ticks = match pending.command().change() {
                Command::CloseBucket { .. } => u32::MAX,
                _ => STRAGGLER_TICKS_MAX,
            };
            let change = UnconfirmedChange {
                request: pending.request(),
                backoff_ticks: decree.resend_backoff_ticks(),
                decree: Some(decree),
                held_by: BTreeSet::new(),
                since_ms: uptime_ms,
                straggler_ticks,
            };
            actions.extend(self.begin(durable, peers, change));
        }
        actions
    }

    /// Starts to count confirmations for a change that was just broadcast as rows, without
    /// consensus. Returns the `Barrier` messages that ask the connected peers to confirm.
    pub(super) fn follow_broadcast(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        request: RequestId,
        uptime_ms: u64,
    ) -> Vec<Action> {
        let change = self.next_change;
        let ask = |peer: &NodeId| Action::Send(*peer, ControlMessage::Barrier { change });
        let mut actions: Vec<Action> = peers.linked().iter().map(ask).collect();

        let change = UnconfirmedChange {
            request: Some(request),
            decree: None,
            held_by: BTreeSet::new(),
            since_ms: uptime_ms,
            backoff_ticks: 0,
            straggler_ticks: STRAGGLER_TICKS_MAX,
        };
        actions.extend(self.begin(durable, peers, change));
        actions
    }

    /// Records that the node `replica` has stored the change `number`. Returns the response for the
    /// caller if a majority has now confirmed and no connected peer is still awaited.
    pub(super) fn on_held(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        replica: NodeId,
        number: u64,
    ) -> Option<Action> {
        let change = self.unconfirmed.get_mut(&number)?;
        change.held_by.insert(replica);
        debug_assert!(
            change.held_by.contains(&durable.node()),
            "this node holds a change before any peer confirms it"
        );
        if change.check_majority(durable).is_err() || change.awaits_stragglers(peers) {
            return None;
        }
        self.unconfirmed.remove(&number)?.answer(Ok(()))
    }

    /// Resends decrees to the peers that have not confirmed them, and responds to the callers whose
    /// changes are confirmed or have timed out.
    pub(super) fn tick(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        uptime_ms: u64,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        self.unconfirmed.retain(|number, change| {
            let result = change.check_majority(durable);
            if result.is_ok() {
                change.straggler_ticks = change.straggler_ticks.saturating_sub(1);
            }

            let is_confirmed = result.is_ok() && !change.awaits_stragglers(peers);
            let is_late = uptime_ms.saturating_sub(change.since_ms) >= CONTROL_CONFIRM_S * 1000;
            if is_confirmed || is_late {
                actions.extend(change.answer(result));
                return false;
            }

            if change.backoff_ticks > 0 {
                change.backoff_ticks -= 1;
            } else if let Some(decree) = &change.decree {
                change.backoff_ticks = decree.resend_backoff_ticks();
                let missing = peers.linked().difference(&change.held_by);
                actions.extend(send_decree(decree, Some(*number), missing));
            }
            true
        });
        actions
    }

    fn begin(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        change: UnconfirmedChange,
    ) -> Option<Action> {
        let number = self.next_change;
        self.next_change += 1;
        self.unconfirmed.insert(number, change);
        self.on_held(durable, peers, durable.node(), number)
    }
}

impl UnconfirmedChange {
    fn check_majority(&self, durable: &DurableState) -> Result<(), ControlError> {
        let voters = durable.state().voters();
        let held = voters.intersection(&self.held_by).count();
        let needed = voters.len() / 2 + 1;
        if self.decree.is_some() && held < needed {
            return Err(ControlError::Unconfirmed { held, needed });
        }
        Ok(())
    }

    fn awaits_stragglers(&self, peers: &KnownPeers) -> bool {
        let mut missing = peers.linked().difference(&self.held_by);
        self.straggler_ticks > 0 && missing.any(|peer| peers.trusted().contains(*peer))
    }

    fn answer(&self, result: Result<(), ControlError>) -> Option<Action> {
        Some(Action::Answer(self.request?, result))
    }
}

fn send_decree<'p>(
    decree: &Decree,
    change: Option<u64>,
    to: impl Iterator<Item = &'p NodeId>,
) -> Vec<Action> {
    to.map(|peer| {
        Action::Send(
            *peer,
            ControlMessage::Decided {
                change,
                decree: decree.clone(),
            },
        )
    })
    .collect()
}
