//! What a node changes by itself.

use super::ControlCore;
use crate::clock::WallMs;
use crate::control::entities::{ClusterSecret, Secrets};
use crate::control::merge::Latest;
use crate::control::state::ControlState;
use crate::layout::{ShardSet, Tracker};
use std::collections::BTreeMap;

/// An update that the node makes without an operator. Its content is computed when it reaches the head of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Own {
    Secret,
    Incarnation,
    Progress,
    Synced { version: u64, shards: ShardSet },
}

impl ControlCore {
    /// Computes the delta of an own update from the current state.
    pub(super) fn own_delta(&mut self, now: WallMs, own: Own) -> ControlState {
        let mut delta = ControlState::default();
        match own {
            Own::Secret => {
                let secret = ClusterSecret { drawn: self.next_stamp(now), token_key: self.token_key };
                if self.state.secrets.oldest().is_none() {
                    delta.secrets = Secrets::from_iter([secret]);
                }
            }
            Own::Incarnation => {}
            Own::Progress => {
                let tracker = self.layout.own_tracker(self.node, self.held);
                if tracker != Tracker::default() {
                    delta.trackers.insert((self.node, self.incarnation), tracker);
                }
            }
            Own::Synced { version, shards } if self.layout.sync_version() == Some(version) => {
                let synced = BTreeMap::from([(version, shards)]);
                delta
                    .trackers
                    .insert((self.node, self.incarnation), Tracker { synced, ..Tracker::default() });
            }
            // The layout has moved on. The shards are compared again for the current version.
            Own::Synced { .. } => {}
        }
        let current = self.state.incarnations.get(&self.node).cloned();
        let is_new = current.as_ref().is_none_or(|current| *current.get() != self.incarnation);
        if is_new && self.has_joined && (own_needs_incarnation(&delta) || self.layout.has_role(self.node)) {
            let stamp = self.next_stamp(now);
            delta.incarnations.insert(self.node, Latest::after(current.as_ref(), stamp, self.incarnation));
        }
        delta
    }
}

fn own_needs_incarnation(delta: &ControlState) -> bool {
    !delta.trackers.is_empty()
}
