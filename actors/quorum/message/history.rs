//! The request and response with which a node finds out which commits another node's data contains.

use serde::{Deserialize, Serialize};
use troupe_causality::StoreChange;
use troupe_control::layout::ShardSet;
use troupe_store::timelines::StoreProgress;

/// An entry of a commit history. It states that, for the given shards, a node has all data that
/// some store had up to the given commit of that store's timeline.
pub type HistoryEntry = (StoreChange, ShardSet);

/// The body of a [`super::Message::CommitHistory`] request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// The shards for which the sender wants to know whether the receiver is in sync.
    pub shards: ShardSet,
    /// The commits to look up in the receiver's history, at most
    /// [`troupe_base::limits::HISTORY_ENTRIES_MAX`].
    pub changes: Vec<StoreChange>,
    pub purpose: HistoryPurpose,
}

/// The reason for requesting a node's commit history, which determines what the response contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum HistoryPurpose {
    /// The sender only checks a history stamp, so the response includes no history entries.
    #[default]
    Check,
    /// The sender, a replica or a backup, will add the returned entries to its own history.
    Adoption,
    /// The sender is a node to which the shards are moving, and will add the returned entries to
    /// its own history. The receiver also commits an empty change.
    HandOver,
}

/// The response to a [`HistoryQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryAnswer {
    pub progress: StoreProgress,
    /// The queried shards in which the node is in sync, and so counts towards a read quorum.
    pub complete: ShardSet,
    /// For each queried commit, in order, the shards for which the node has that commit's data.
    pub covered: Vec<ShardSet>,
    /// The node's history entries for the shards in `complete`, approximately newest first. Empty
    /// if the purpose of the query was `Check`.
    pub entries: Vec<HistoryEntry>,
    /// Whether the node runs on a copied store that may have been restored from an older state.
    pub is_unconfirmed_copy: bool,
}
