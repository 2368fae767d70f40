//! The oracle: a replica's knowledge as plain sets, without vectors or clocks.
//!
//! An event is one write. A replica that receives a write also learns which events it overwrites.
//! Both sets only grow, and an event that is known and not overwritten is live. Version vectors and
//! shard clocks compress these sets.

use crate::Dot;
use std::collections::BTreeSet;

/// A set of writes, each named by its dot.
pub(super) type Events = BTreeSet<Dot>;

/// One replica's knowledge of one item.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Knowledge {
    pub(super) known: Events,
    pub(super) dead: Events,
}

impl Knowledge {
    /// The live events.
    pub(super) fn live(&self) -> Events {
        self.known.difference(&self.dead).copied().collect()
    }

    /// The events that a read's token covers: for each writer id with a live value, all known
    /// events up to the newest live one.
    pub(super) fn covered_by_token(&self) -> Events {
        let live = self.live();
        let is_covered = |event: &Dot| {
            live.iter()
                .any(|newest| newest.writer == event.writer && newest.time >= event.time)
        };
        self.known.iter().copied().filter(is_covered).collect()
    }

    /// A client's write whose token covers `covered`.
    pub(super) fn write(&mut self, dot: Dot, covered: &Events) {
        self.known.extend(covered);
        self.dead.extend(covered);
        assert!(self.known.insert(dot), "the test minted {dot:?} twice");
    }

    /// Adds another replica's knowledge.
    pub(super) fn learn(&mut self, other: &Knowledge) {
        self.known.extend(&other.known);
        self.dead.extend(&other.dead);
    }

    /// Collects the remaining tombstones.
    pub(super) fn drop_all(&mut self) {
        self.dead = self.known.clone();
    }
}
