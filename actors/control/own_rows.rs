//! The rows that a node writes without consensus: the initial cluster secret, the node's
//! incarnation, and its progress through layout changes.

use super::clock_corrections::revocation_time;
use super::durable::DurableState;
use super::entities::{ClusterSecret, Secrets};
use super::hybrid_clock::HybridClock;
use super::merge::{Latest, Merge};
use super::state::ControlState;
use crate::layout::{Incarnation, Layout, LayoutsInUse, ShardSet, Tracker};
use std::collections::BTreeMap;

/// A pending update of a row that this node writes without consensus. The row's content is computed
/// only when the write is about to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OwnUpdate {
    Secret,
    Incarnation,
    Progress,
    Synced { version: u64, shards: ShardSet },
}

/// The inputs from which this node computes the rows that it writes without consensus. The actor
/// supplies them, and they are not persisted.
#[derive(Debug)]
pub(super) struct OwnRows {
    token_key: [u8; 32],
    incarnation: Incarnation,
    in_use: LayoutsInUse,
}

impl OwnRows {
    pub(super) const BEFORE_START: OwnRows = OwnRows {
        token_key: [0; 32],
        incarnation: Incarnation(0),
        in_use: LayoutsInUse::NONE,
    };

    pub(super) fn start(&mut self, token_key: [u8; 32], incarnation: Incarnation) {
        self.token_key = token_key;
        self.incarnation = incarnation;
    }

    /// Returns the random key that seals causality tokens until the cluster has a stored secret.
    pub(super) fn token_key(&self) -> &[u8; 32] {
        &self.token_key
    }

    pub(super) fn set_in_use(&mut self, in_use: LayoutsInUse) {
        self.in_use = in_use;
    }

    /// Records that requests may still use the layout `replaced`. The actor reports later when
    /// those requests have finished.
    pub(super) fn keep_in_use(&mut self, replaced: &Layout) {
        self.in_use = self.in_use.with(replaced.watch().versions);
    }

    /// Computes the state change for `update`. If the node has joined the cluster and its
    /// incarnation is not recorded yet, also adds the incarnation row, provided that the node has a
    /// role or reports layout progress.
    pub(super) fn delta(
        &self,
        durable: &DurableState,
        clock: &mut HybridClock,
        update: OwnUpdate,
        has_joined: bool,
    ) -> ControlState {
        let node = durable.node();
        let state = durable.state();
        let mut delta = ControlState::default();

        match update {
            OwnUpdate::Secret => {
                let secret = ClusterSecret {
                    drawn: clock.next_timestamp(state),
                    token_key: self.token_key,
                };
                if state.secrets.oldest().is_none() {
                    delta.secrets = Secrets::from_iter([secret]);
                }
            }
            OwnUpdate::Incarnation => {}
            OwnUpdate::Progress => {
                let tracker = durable.layout().own_tracker(node, self.in_use);
                debug_assert!(
                    tracker.acked <= self.in_use.newest && tracker.released <= self.in_use.reads_by,
                    "a node reports no progress beyond the layouts that its requests use"
                );
                if tracker != Tracker::default() {
                    delta.trackers.insert((node, self.incarnation), tracker);
                }
            }
            OwnUpdate::Synced { version, shards }
                if durable.layout().sync_version() == Some(version) =>
            {
                let synced = BTreeMap::from([(version, shards)]);
                delta.trackers.insert(
                    (node, self.incarnation),
                    Tracker {
                        synced,
                        ..Tracker::default()
                    },
                );
            }
            // The sync was for an outdated layout version. The shards are synced again for the
            // current version.
            OwnUpdate::Synced { .. } => {}
        }

        let is_new = state
            .incarnations
            .get(&node)
            .is_none_or(|current| *current.get() != self.incarnation);
        let is_needed = !delta.trackers.is_empty() || durable.layout().has_role(node);
        if is_new && has_joined && is_needed {
            self.timestamp_incarnation(durable, clock, &mut delta);
        }
        delta
    }

    /// Adds this node's incarnation row to `delta`, with a new timestamp.
    ///
    /// If the incarnation has changed and this node is the only replica of some shard, also revokes
    /// all temporary credentials, because revocations stored in that shard may be lost.
    pub(super) fn timestamp_incarnation(
        &self,
        durable: &DurableState,
        clock: &mut HybridClock,
        delta: &mut ControlState,
    ) {
        let current = durable.state().incarnations.get(&durable.node());
        let timestamp = clock.next_timestamp(durable.state());
        let is_new_store = current.is_some_and(|current| *current.get() != self.incarnation);
        if is_new_store && durable.layout().holds_any_alone(durable.node()) {
            // The users' revocations in these shards are gone.
            let up_to_ms = revocation_time(timestamp.time_ms, clock.is_time_known());
            delta.merge_with(&durable.state().revoking(None, up_to_ms));
        }
        delta.incarnations.insert(
            durable.node(),
            Latest::after(current, timestamp, self.incarnation),
        );
    }
}
