//! What a node has on its disk, and the changes that can be written there. A change counts only
//! after its [`DurableState::commit`], so whatever is read here may be published and sent.

use super::decree::{Acceptor, Decree};
use super::exchange::RowDigests;
use super::merge::Merge;
use super::rows::{
    DecreePosition, Row, RowError, acceptor_row, is_decreed, is_local, position_row, read_acceptor,
    read_position,
};
use super::state::ControlState;
use crate::layout::Layout;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::format::{FormatRange, FormatVersion, SUPPORTED};
use troupe_base::ids::{ClusterId, NodeId};

/// One node's durable rows, and what is derived from them.
#[derive(Debug)]
pub(super) struct DurableState {
    node: NodeId,
    state: ControlState,
    layout: Layout,
    position: DecreePosition,
    acceptor: Acceptor,
    digests: RowDigests,
    /// The length of each row, by key.
    row_bytes: BTreeMap<Vec<u8>, usize>,
    /// The format versions that this program supports.
    build: FormatRange,
    /// The store has at least this format version.
    store_format: FormatVersion,
}

/// What one transaction writes.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) delta: ControlState,
    /// The keys of the rows to delete.
    pub(super) dropped: BTreeSet<Vec<u8>>,
    pub(super) acceptor: Option<Acceptor>,
    pub(super) position: Option<DecreePosition>,
}

impl Change {
    /// Whether it changes rows that are shared with peers.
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

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.position.cluster
    }

    /// The node holds the rows of all decrees up to this number.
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

    /// The first decree that this node accepted and its cluster id, while the outcome is unknown.
    pub(super) fn accepted_first_decree(&self) -> Option<(ClusterId, &Decree)> {
        let accepted = self
            .acceptor
            .accepted(1)
            .filter(|_| self.position.decided == 0)?;
        let cluster = ControlState::from_peer(&accepted.decree.rows).cluster_id()?;
        Some((cluster, &accepted.decree))
    }

    /// The rows of a hash bucket.
    pub(super) fn rows_in(&self, bucket: u8) -> Vec<Row> {
        let keys = self.digests.keys(bucket);
        keys.filter_map(|key| Some((key.to_vec(), self.state.to_row(key)?)))
            .collect()
    }

    /// The change that applies the next decree: its rows and its number. The first decree also
    /// drops what was staged.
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

    /// The change that records the decrees up to `decided`, whose rows came by gossip. `None` if
    /// they are recorded.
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

    /// The change that joins `cluster` and drops all rows. `None` if the node has a cluster, or may
    /// have founded one.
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

    /// The rows to write for a change. An empty change, which only raises the store, repeats the
    /// position.
    pub(super) fn rows_of(&self, change: &Change) -> Vec<Row> {
        let mut rows = change.delta.to_rows();
        rows.extend(change.dropped.iter().map(|key| (key.clone(), Vec::new())));
        rows.extend(change.acceptor.as_ref().map(acceptor_row));
        if change.position.is_some() || rows.is_empty() {
            rows.push(position_row(change.position.unwrap_or(self.position)));
        }
        rows
    }

    /// Local rows never count as growth: they are small, and the store reserves space for them.
    pub(super) fn grows_by(&self, rows: &[Row]) -> bool {
        rows.iter().any(|(key, value)| {
            !is_local(key)
                && self
                    .row_bytes
                    .get(key)
                    .is_none_or(|bytes| value.len() > *bytes)
        })
    }

    /// The version to which the store is raised before `change` is written. A target counts only
    /// once it is durable, because a sole voter has decided nothing before that.
    pub(super) fn due_raise(&self, change: &Change) -> Option<FormatVersion> {
        let due = change
            .delta
            .format
            .active
            .max(self.state.format.of_store(self.build));
        (due > self.store_format).then_some(due)
    }

    /// Takes in a change that has become durable. Returns the rows of its delta, and the previous
    /// layout if the layout was computed again.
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
            self.digests = RowDigests::of(&kept);
        }
        self.state.merge_with(delta);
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
