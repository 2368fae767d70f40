//! A change is acknowledged when a majority of the voters go by it.

use super::deciding::{Asked, answer};
use super::{Command, ControlCore, ControlError, Effect};
use crate::clock::WallMs;
use crate::control::decree::Decree;
use crate::control::message::ControlMessage;
use crate::ids::NodeId;
use crate::limits::CONTROL_CONFIRM_S;
use crate::mutation::{Mutation, is_on};
use std::collections::{BTreeMap, BTreeSet};

/// Changes that are durable here and wait for others.
#[derive(Debug, Default)]
pub(super) struct Confirming {
    changes: BTreeMap<u64, Change>,
    next: u64,
}

#[derive(Debug)]
struct Change {
    asked: Asked,
    decree: Decree,
    held_by: BTreeSet<NodeId>,
    since_ms: u64,
}

impl ControlCore {
    /// Announces a decree that this node got chosen to all peers. The caller is answered once a majority of the voters
    /// holds it.
    pub(super) fn confirm(&mut self, now: WallMs, asked: Option<Asked>, decree: Decree) -> Vec<Effect> {
        let number = asked.as_ref().map(|_| self.confirming.next);
        let message = ControlMessage::Decided { change: number, decree: decree.clone() };
        let mut effects: Vec<Effect> =
            self.linked.iter().map(|peer| self.send(now, *peer, message.clone())).collect();
        if let (Some(asked), Some(number)) = (asked, number) {
            self.confirming.next += 1;
            let change =
                Change { asked, decree, held_by: BTreeSet::from([self.node]), since_ms: self.uptime_ms };
            self.confirming.changes.insert(number, change);
            effects.extend(self.settle(number));
        }
        effects
    }

    pub(super) fn hear_held(&mut self, from: NodeId, number: u64) -> Vec<Effect> {
        if let Some(change) = self.confirming.changes.get_mut(&number) {
            change.held_by.insert(from);
        }
        self.settle(number).into_iter().collect()
    }

    /// Resends unconfirmed decrees, and fails those that timed out.
    pub(super) fn confirm_again(&mut self, now: WallMs) -> Vec<Effect> {
        let mut effects = Vec::new();
        let numbers: Vec<u64> = self.confirming.changes.keys().copied().collect();
        for number in numbers {
            effects.extend(self.settle(number));
            let Some(change) = self.confirming.changes.get(&number) else { continue };
            if self.uptime_ms.saturating_sub(change.since_ms) < CONTROL_CONFIRM_S * 1000 {
                let missing = self.linked.difference(&change.held_by);
                let message = ControlMessage::Decided { change: Some(number), decree: change.decree.clone() };
                effects.extend(missing.map(|peer| self.send(now, *peer, message.clone())));
                continue;
            }
            let (held, needed) = self.count(&change.held_by);
            let change = self.confirming.changes.remove(&number);
            let result = Err(ControlError::Unconfirmed { held, needed });
            effects.extend(change.into_iter().flat_map(|change| answer(&change.asked, result.clone())));
        }
        effects
    }

    fn settle(&mut self, number: u64) -> Vec<Effect> {
        let Some(change) = self.confirming.changes.get(&number) else { return Vec::new() };
        let (held, needed) = self.count(&change.held_by);
        // Closing a bucket waits for every reachable node, so that none writes to it while the caller checks that it is
        // empty.
        let by_all = matches!(change.asked.command.change(), Command::CloseBucket { .. });
        let mut missing = self.linked.difference(&change.held_by);
        let is_everywhere = !by_all || !missing.any(|peer| self.trusted.contains(*peer));
        let is_enough = held >= needed || is_on(Mutation::ChangeAcknowledgedWithoutMajority);
        if !is_enough || !is_everywhere {
            return Vec::new();
        }
        let change = self.confirming.changes.remove(&number);
        change.into_iter().flat_map(|change| answer(&change.asked, Ok(()))).collect()
    }

    /// The number of voters that hold a change, and the number required.
    fn count(&self, held_by: &BTreeSet<NodeId>) -> (usize, usize) {
        let voters = self.state.voters();
        (voters.intersection(held_by).count(), voters.len() / 2 + 1)
    }
}
