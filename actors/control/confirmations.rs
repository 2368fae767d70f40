//! The way of a command from its chosen decree to the answer, which waits until a majority of the
//! voters has applied it.

use super::command::{Command, ControlError};
use super::decree::Decree;
use super::durable::DurableState;
use super::message::ControlMessage;
use super::peers::KnownPeers;
use super::proposals::PendingCommand;
use super::work::Action;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_base::limits::CONTROL_CONFIRM_S;
use troupe_base::mutation::{Mutation, is_on};

/// The decrees that this node got chosen and has applied, while their callers wait.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// By change number.
    unconfirmed: BTreeMap<u64, UnconfirmedChange>,
    next_change: u64,
}

#[derive(Debug)]
struct UnconfirmedChange {
    pending: PendingCommand,
    decree: Decree,
    held_by: BTreeSet<NodeId>,
    since_ms: u64,
    /// Ticks to skip before the decree is sent again.
    pause_ticks: u32,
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
        debug_assert!(
            decree.number <= durable.decided(),
            "a decree is durable before it is announced"
        );

        let number = self.next_change;
        let mut actions = send_decree(
            &decree,
            pending.as_ref().map(|_| number),
            peers.linked().iter(),
        );

        if let Some(pending) = pending {
            self.next_change += 1;
            let change = UnconfirmedChange {
                pause_ticks: decree.resend_pause_ticks(),
                pending,
                decree,
                held_by: BTreeSet::new(),
                since_ms: uptime_ms,
            };
            self.unconfirmed.insert(number, change);
            actions.extend(self.on_held(durable, peers, durable.node(), number));
        }
        actions
    }

    /// Records that `holder` has applied a change, and answers the caller if that is enough.
    pub(super) fn on_held(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        holder: NodeId,
        number: u64,
    ) -> Vec<Action> {
        let Some(change) = self.unconfirmed.get_mut(&number) else {
            return Vec::new();
        };
        change.held_by.insert(holder);
        if !change.is_confirmed(durable, peers) {
            return Vec::new();
        }
        let actions = change.pending.answer(Ok(()));
        self.unconfirmed.remove(&number);
        actions
    }

    /// Resends unconfirmed decrees, and fails those that timed out.
    pub(super) fn tick(
        &mut self,
        durable: &DurableState,
        peers: &KnownPeers,
        uptime_ms: u64,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        self.unconfirmed.retain(|number, change| {
            let result = if change.is_confirmed(durable, peers) {
                Ok(())
            } else if uptime_ms.saturating_sub(change.since_ms) >= CONTROL_CONFIRM_S * 1000 {
                let (held, needed) = change.count(durable);
                Err(ControlError::Unconfirmed { held, needed })
            } else if change.pause_ticks > 0 {
                change.pause_ticks -= 1;
                return true;
            } else {
                change.pause_ticks = change.decree.resend_pause_ticks();
                let missing = peers.linked().difference(&change.held_by);
                actions.extend(send_decree(&change.decree, Some(*number), missing));
                return true;
            };

            actions.extend(change.pending.answer(result));
            false
        });
        actions
    }
}

impl UnconfirmedChange {
    fn is_confirmed(&self, durable: &DurableState, peers: &KnownPeers) -> bool {
        let (held, needed) = self.count(durable);
        // Closing a bucket waits for every reachable node, so that none writes to it while the
        // caller checks that it is empty.
        let by_all = matches!(self.pending.command().change(), Command::CloseBucket { .. });
        let mut missing = peers.linked().difference(&self.held_by);
        let is_everywhere = !by_all || !missing.any(|peer| peers.trusted().contains(*peer));
        let is_enough = held >= needed || is_on(Mutation::ChangeAcknowledgedWithoutMajority);
        is_enough && is_everywhere
    }

    /// The number of voters that hold the change, and the number required.
    fn count(&self, durable: &DurableState) -> (usize, usize) {
        let voters = durable.state().voters();
        (
            voters.intersection(&self.held_by).count(),
            voters.len() / 2 + 1,
        )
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
