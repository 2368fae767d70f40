//! A replica's histories at the time when it built a message. Pushed states may wait for the rate
//! limit, and their sender stores more in the meantime.

use crate::invariants::Violation;
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, Oracle, Writes};
use std::collections::VecDeque;
use troupe_shard::States;

/// The number of snapshots that are kept. No message waits for more steps.
const MOMENTS_MAX: usize = 256;

/// A node's histories at the last moments at which it may have built a message, newest last.
#[derive(Default)]
pub(super) struct Moments(VecDeque<Box<Histories>>);

impl Moments {
    pub(super) fn add(&mut self, held: &Histories) {
        if self.0.back().is_none_or(|newest| **newest != *held) {
            self.0.push_back(Box::new(*held));
            let surplus = self.0.len().saturating_sub(MOMENTS_MAX);
            self.0.drain(..surplus);
        }
    }

    /// The histories when these states were read: they have the same values, and the states claim
    /// to know no less.
    pub(super) fn of(&self, oracle: &Oracle, states: &States) -> Result<Box<Histories>, Violation> {
        let is_it = |held: &Histories| {
            states.items.iter().all(|state| {
                let Some(at) = ItemIndex::of(&state.key()) else {
                    return true;
                };
                let mut item = state.item().into_owned();
                let live: Writes = item
                    .siblings()
                    .filter_map(|(dot, _)| oracle.by_dot(dot))
                    .collect();
                item.fill(&states.clock);
                let mut known = held
                    .of(at)
                    .known
                    .iter()
                    .filter_map(|id| oracle.tried(id).dot);
                held.of(at).live() == live && known.all(|dot| item.covers(dot))
            })
        };
        self.0
            .iter()
            .rfind(|held| is_it(held))
            .cloned()
            .ok_or_else(|| Violation {
                invariant: "a replica sends what it held",
                what: format!("{states:?}"),
            })
    }
}
