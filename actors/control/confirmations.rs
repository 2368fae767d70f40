//! The way of a change from this node's disk to the answer.
//!
//! A decree needs a majority of the voters. Every change also waits briefly for all other linked
//! nodes, because the caller's next request may go to any of them. That wait fails no change.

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

/// The changes that this node has made and applied, while their callers wait.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// By change number.
    unconfirmed: BTreeMap<u64, UnconfirmedChange>,
    next_change: u64,
}

#[derive(Debug)]
struct UnconfirmedChange {
    /// `None` for a command that the node has issued itself.
    request: Option<RequestId>,
    /// `None` for a change that needs no majority.
    decree: Option<Decree>,
    held_by: BTreeSet<NodeId>,
    since_ms: u64,
    /// Ticks to skip before the decree is sent again.
    backoff_ticks: u32,
    /// For how many more ticks the other linked nodes are awaited once a majority holds it.
    straggler_ticks: u32,
}

impl Confirmations {
    /// Announces a decree to all peers, and begins to count their confirmations if there is a
    /// command.
    pub(super) fn announce(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        decree: Decree,
        pending: Option<PendingCommand>,
        uptime_ms: u64,
    ) -> Vec<Action> {
        // A rival's decree comes from a peer's promise, so it may have any number.
        debug_assert!(
            pending.is_none() || decree.number <= durable.decided(),
            "a command's decree is durable before it is announced"
        );

        let number = pending.as_ref().map(|_| self.next_change);
        let mut actions = send_decree(&decree, number, peers.linked().iter());

        if let Some(pending) = pending {
            // A node that has not received the closing of a bucket may acknowledge a write after
            // the caller has found it empty. So that change is resent for as long as any may take.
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

    /// Begins to count the confirmations of a change without a decree, whose rows were just
    /// broadcast.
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

    /// Records that `replica` has applied a change, and answers the caller if that is enough.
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

    /// Resends unconfirmed decrees, and answers the changes that have waited long enough.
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
