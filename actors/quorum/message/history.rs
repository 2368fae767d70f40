//! The question for what a node vouches for, and its answer.

use serde::{Deserialize, Serialize};
use troupe_causality::StoreChange;
use troupe_control::layout::ShardSet;
use troupe_store::timelines::StoreProgress;

/// "Of these shards I have what that store had, up to this change of that timeline."
pub type HistoryEntry = (StoreChange, ShardSet);

/// The content of [`super::Message::CommitHistory`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// Of which shards the sender wants to know whether they are complete.
    pub shards: ShardSet,
    /// At most [`troupe_base::limits::HISTORY_ENTRIES_MAX`].
    pub changes: Vec<StoreChange>,
    pub purpose: HistoryPurpose,
}

/// Why a history is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum HistoryPurpose {
    /// The answer needs no entries.
    #[default]
    Check,
    /// A replica or a backup is going to adopt the entries.
    Adoption,
    /// The same, by a node to which the shards are moving.
    HandOver,
}

/// The answer to a [`HistoryQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryAnswer {
    pub progress: StoreProgress,
    /// Those of the query's shards in which the node counts towards a read.
    pub complete: ShardSet,
    /// For each of the query's changes, the shards for which the node vouches for it.
    pub covered: Vec<ShardSet>,
    /// If they were wanted: the entries for the shards in `complete`, about the newest first.
    pub entries: Vec<HistoryEntry>,
    /// Whether the node runs on a copy of its store that may be a restore.
    pub is_unconfirmed_copy: bool,
}
