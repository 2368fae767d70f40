//! The in-memory view of the control-plane rows on this node's disk, and the changes that can be
//! written to them.
//!
//! A change becomes visible only through [`DurableState::commit`], after it is durable. Everything
//! that is read from this state may therefore be published and sent to peers.

use super::decree::{Acceptor, Decree};
use super::exchange::RowDigests;
use super::merge::Merge;
use super::rows::{
    DecreePosition, Row, RowError, acceptor_row, is_decreed, is_local, position_row, read_acceptor,
    read_position,
};
use super::snapshot::AccessIndex;
use super::state::ControlState;
use crate::layout::Layout;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::format::{FormatRange, FormatVersion, SUPPORTED};
use troupe_base::ids::{ClusterId, NodeId};

/// The control-plane state that this node has stored durably, with the layout, the index and the
/// digests that are derived from it.
#[derive(Debug)]
pub(super) struct DurableState {
    node: NodeId,
    state: ControlState,
    layout: Layout,
    access: AccessIndex,
    position: DecreePosition,
    acceptor: Acceptor,
    digests: RowDigests,
    /// The length in bytes of each stored row's value, by row key. Used to tell whether a write
    /// needs more space.
    row_bytes: BTreeMap<Vec<u8>, usize>,
    /// The format versions that this build supports.
    build: FormatRange,
    /// A lower bound of the format version of the local store.
    store_format: FormatVersion,
}

/// A set of control-plane updates that is written to disk atomically.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) delta: ControlState,
    /// The keys of the rows to delete.
    pub(super) dropped: BTreeSet<Vec<u8>>,
    pub(super) acceptor: Option<Acceptor>,
    pub(super) position: Option<DecreePosition>,
}

impl Change {
    /// Returns whether the change adds, updates or deletes replicated rows, as opposed to only the
    /// node-local acceptor state and decree position.
    pub(super) fn alters_state(&self) -> bool {
        self.delta != ControlState::default() || !self.dropped.is_empty()
    }

    fn keeps_layout(&self) -> bool {
        self.delta.layouts.is_empty()
            && self.delta.trackers.is_empty()
            && self.delta.incarnations.is_empty()
            && self.delta.voter_version == 0
            && self.delta.skipped.is_empty()
            && self.dropped.is_empty()
    }
}

impl DurableState {
    pub(super) fn load(node: NodeId, rows: &[Row]) -> Result<DurableState, RowError> {
        let state = ControlState::from_rows(rows)?;
        Ok(DurableState {
            node,
            layout: state.layout(),
            access: AccessIndex::of(&state),
            position: read_position(rows)?,
            acceptor: read_acceptor(rows)?,
            digests: RowDigests::of(&state.to_rows()),
            row_bytes: rows
                .iter()
                .map(|(key, value)| (key.clone(), value.len()))
                .collect(),
            build: SUPPORTED,
            store_format: SUPPORTED.oldest,
            state,
        })
    }

    #[cfg(test)]
    pub(super) fn of_build(self, build: FormatRange) -> DurableState {
        DurableState {
            build,
            store_format: build.oldest,
            ..self
        }
    }

    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    pub(super) fn state(&self) -> &ControlState {
        &self.state
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(super) fn access(&self) -> &AccessIndex {
        &self.access
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.position.cluster
    }

    /// Returns the number of the last applied decree (a change agreed by Paxos). The node has
    /// stored the rows of all decrees up to this number.
    pub(super) fn decided(&self) -> u64 {
        self.position.decided
    }

    pub(super) fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    pub(super) fn digests(&self) -> &RowDigests {
        &self.digests
    }

    pub(super) fn build(&self) -> FormatRange {
        self.build
    }

    pub(super) fn store_format(&self) -> FormatVersion {
        self.store_format
    }

    /// Returns the proposal for decree 1, which founds a cluster, together with the id of that
    /// cluster. Returns `None` unless this node has accepted such a proposal and has not applied
    /// any decree yet.
    pub(super) fn accepted_first_decree(&self) -> Option<(ClusterId, &Decree)> {
        let accepted = self
            .acceptor
            .accepted(1)
            .filter(|_| self.position.decided == 0)?;
        let cluster = ControlState::from_peer(&accepted.decree.rows).cluster_id()?;
        Some((cluster, &accepted.decree))
    }

    /// Returns all rows whose keys hash to `bucket`, for a digest exchange.
    pub(super) fn rows_in(&self, bucket: u8) -> Vec<Row> {
        let keys = self.digests.keys(bucket);
        keys.filter_map(|key| Some((key.to_vec(), self.state.to_row(key)?)))
            .collect()
    }

    /// Returns the change that stores the rows of `decree` and records its number. `decree` must be
    /// the next in sequence. The first decree also sets the cluster id and drops the staged layout
    /// changes.
    pub(super) fn applying(&self, decree: &Decree) -> Change {
        debug_assert_eq!(
            decree.number,
            self.position.decided + 1,
            "decrees are applied in order"
        );
        let state = ControlState::from_peer(&decree.rows);
        let mut dropped = BTreeSet::new();
        let mut position = DecreePosition {
            decided: decree.number,
            ..self.position
        };
        if decree.number == 1 {
            let is_kept = |key: &Vec<u8>| decree.rows.iter().any(|(kept, _)| kept == key);
            dropped.extend(self.keys().filter(|key| is_decreed(key) && !is_kept(key)));
            position.cluster = state.cluster_id().or(position.cluster);
        }
        Change {
            delta: self.state.gain(&state),
            dropped,
            acceptor: None,
            position: Some(position),
        }
    }

    /// Returns the change that records `decided` as the last applied decree number, after the
    /// decrees' rows have arrived by gossip. Returns `None` if the recorded number is already at
    /// least `decided`.
    pub(super) fn advancing(&self, decided: u64) -> Option<Change> {
        let position = Some(DecreePosition {
            decided,
            ..self.position
        });
        (decided > self.position.decided).then(|| Change {
            position,
            ..Change::default()
        })
    }

    /// Returns the change that makes this node a member of `cluster` and drops all its replicated
    /// rows. Returns `None` if the node already has a cluster, or has accepted a proposal that may
    /// have founded a cluster.
    pub(super) fn joining(&self, cluster: ClusterId) -> Option<Change> {
        let is_free = self.position.cluster.is_none() && self.accepted_first_decree().is_none();
        let position = Some(DecreePosition {
            cluster: Some(cluster),
            decided: 0,
        });
        is_free.then(|| Change {
            dropped: self.keys().collect(),
            position,
            ..Change::default()
        })
    }

    /// Returns the rows to write for `change`. A deleted row has an empty value. An empty change,
    /// which is used only to raise the store's format version, rewrites the decree position row.
    pub(super) fn rows_of(&self, change: &Change) -> Vec<Row> {
        let mut rows = change.delta.to_rows();
        rows.extend(change.dropped.iter().map(|key| (key.clone(), Vec::new())));
        rows.extend(change.acceptor.as_ref().map(acceptor_row));
        if change.position.is_some() || rows.is_empty() {
            rows.push(position_row(change.position.unwrap_or(self.position)));
        }
        rows
    }

    /// Returns whether writing `rows` needs more space, because a row is new or longer than the
    /// stored row. Node-local rows are ignored, because they are small and the store reserves space
    /// for them.
    pub(super) fn grows_by(&self, rows: &[Row]) -> bool {
        rows.iter().any(|(key, value)| {
            !is_local(key)
                && self
                    .row_bytes
                    .get(key)
                    .is_none_or(|bytes| value.len() > *bytes)
        })
    }

    /// Returns the format version to which the store must be raised when `change` is written, or
    /// `None` if the store already has that version.
    ///
    /// A new target version in `change` is ignored until it is durable, because with a single voter
    /// the upgrade is not decided before then.
    pub(super) fn due_raise(&self, change: &Change) -> Option<FormatVersion> {
        let due = change
            .delta
            .format
            .active
            .max(self.state.format.of_store(self.build));
        (due > self.store_format).then_some(due)
    }

    /// Applies a change that has become durable to the in-memory state. Returns the rows that the
    /// change added or updated, and the previous layout if the layout was recomputed.
    pub(super) fn commit(&mut self, change: &Change) -> (Vec<Row>, Option<Layout>) {
        let Change {
            delta,
            dropped,
            acceptor,
            position,
        } = change;
        debug_assert!(
            position.is_none_or(
                |next| next.decided > self.position.decided || self.position.cluster.is_none()
            ),
            "the decrees that a member of a cluster holds only grow"
        );

        let rows = delta.to_rows();
        self.store_format = self.due_raise(change).unwrap_or(self.store_format);
        self.row_bytes
            .extend(rows.iter().map(|(key, value)| (key.clone(), value.len())));
        self.row_bytes
            .extend(dropped.iter().map(|key| (key.clone(), 0)));
        self.position = position.unwrap_or(self.position);
        if let Some(acceptor) = acceptor {
            debug_assert!(
                acceptor.promise() >= self.acceptor.promise(),
                "no write takes back a durable promise"
            );
            self.acceptor.clone_from(acceptor);
        }

        // A merge cannot remove rows, so the state is rebuilt without the dropped ones.
        if !dropped.is_empty() {
            let mut kept = self.state.to_rows();
            kept.retain(|(key, _)| !dropped.contains(key));
            self.state = ControlState::from_peer(&kept);
            self.access = AccessIndex::of(&self.state);
            self.digests = RowDigests::of(&kept);
        }
        self.state.merge_with(delta);
        self.access.update(&self.state, delta);
        self.digests.put(&rows);

        if change.keeps_layout() {
            return (rows, None);
        }
        let layout = self.state.layout_after(Some(&self.layout));
        (rows, Some(std::mem::replace(&mut self.layout, layout)))
    }

    fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        self.state.to_rows().into_iter().map(|(key, _)| key)
    }
}
