use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;

/// State that replicas can change independently and then merge.
///
/// `merge_with` is commutative, associative and idempotent, so the order and number of exchanges do
/// not matter (Shapiro, Preguiça, Baquero, Zawirski: "Conflict-free replicated data types", 2011).
pub trait Merge {
    /// Merges `other` into `self`.
    fn merge_with(&mut self, other: &Self);
}

/// When and where a register was last set. The newer timestamp wins, and the node id breaks ties.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Timestamp {
    /// A hybrid logical time in milliseconds since 1970: the wall clock of the writing node,
    /// advanced past the timestamps that the node had seen.
    pub time_ms: u64,
    /// The node that wrote the value.
    pub node: NodeId,
}

impl Timestamp {
    /// A timestamp that is smaller than every real timestamp.
    pub const ZERO: Timestamp = Timestamp {
        time_ms: 0,
        node: NodeId([0; 32]),
    };

    pub fn encode(&self) -> [u8; 40] {
        let mut bytes = [0; 40];
        bytes[..8].copy_from_slice(&self.time_ms.to_be_bytes());
        bytes[8..].copy_from_slice(&self.node.0);
        bytes
    }
}

/// A last-writer-wins register.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Latest<T> {
    timestamp: Timestamp,
    value: T,
}

impl<T: Clone + Ord> Latest<T> {
    /// Creates a register that contains `value`, written at `timestamp`.
    pub fn new(timestamp: Timestamp, value: T) -> Latest<T> {
        Latest { timestamp, value }
    }

    /// Creates a register with a default value that loses a merge against any explicitly set value.
    pub fn unset(value: T) -> Latest<T> {
        Latest {
            timestamp: Timestamp::ZERO,
            value,
        }
    }

    /// The current value.
    pub fn get(&self) -> &T {
        &self.value
    }

    /// Returns the timestamp of the last write to the register.
    pub fn timestamp(&self) -> Timestamp {
        self.timestamp
    }

    /// Creates a register with `value` that wins a merge against `before`. If necessary,
    /// `timestamp` is raised to just above the timestamp of `before`.
    ///
    /// An unchanged value gets a new timestamp too, because another node may have set a different
    /// value concurrently.
    pub fn after(before: Option<&Latest<T>>, timestamp: Timestamp, value: T) -> Latest<T> {
        // This never saturates: no timestamp near the end of 64 bits is created or accepted
        // (`hybrid_clock.rs`).
        let above_ms = before.map_or(0, |before| before.timestamp.time_ms.saturating_add(1));
        Latest {
            timestamp: Timestamp {
                time_ms: timestamp.time_ms.max(above_ms),
                ..timestamp
            },
            value,
        }
    }

    /// Sets `value` at `timestamp`.
    pub fn set(&mut self, timestamp: Timestamp, value: T) {
        *self = Latest::after(Some(self), timestamp, value);
    }
}

impl<T: Clone + Ord> Merge for Latest<T> {
    fn merge_with(&mut self, other: &Latest<T>) {
        // Timestamps are normally unique, but may repeat after a backup was restored. Comparing the
        // values too keeps merging commutative in that case.
        if (other.timestamp, &other.value) > (self.timestamp, &self.value) {
            *self = other.clone();
        }
    }
}

/// An entity that either exists or is permanently deleted. In a merge, deletion wins over every
/// concurrent change, so the entity's id can never be reused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Lifetime<T> {
    /// The entity exists.
    Live(T),
    /// The entity was deleted. Only this tombstone is kept.
    Deleted,
}

impl<T> Lifetime<T> {
    /// The entity, if it exists.
    pub fn live(&self) -> Option<&T> {
        match self {
            Lifetime::Live(thing) => Some(thing),
            Lifetime::Deleted => None,
        }
    }
}

impl<T: Merge> Merge for Lifetime<T> {
    fn merge_with(&mut self, other: &Lifetime<T>) {
        match (&mut *self, other) {
            (Lifetime::Live(mine), Lifetime::Live(theirs)) => mine.merge_with(theirs),
            (Lifetime::Live(_), Lifetime::Deleted) => *self = Lifetime::Deleted,
            (Lifetime::Deleted, Lifetime::Live(_) | Lifetime::Deleted) => {}
        }
    }
}

impl<K: Clone + Ord, V: Clone + Merge> Merge for BTreeMap<K, V> {
    fn merge_with(&mut self, other: &BTreeMap<K, V>) {
        for (key, theirs) in other {
            if let Some(mine) = self.get_mut(key) {
                mine.merge_with(theirs);
            } else {
                self.insert(key.clone(), theirs.clone());
            }
        }
    }
}

impl<T: Clone + Merge> Merge for Option<T> {
    fn merge_with(&mut self, other: &Option<T>) {
        match (&mut *self, other) {
            (_, None) => {}
            (Some(mine), Some(theirs)) => mine.merge_with(theirs),
            (None, Some(theirs)) => *self = Some(theirs.clone()),
        }
    }
}

impl<T: Clone + Ord> Merge for BTreeSet<T> {
    fn merge_with(&mut self, other: &BTreeSet<T>) {
        self.extend(other.iter().cloned());
    }
}

impl Merge for u64 {
    fn merge_with(&mut self, other: &u64) {
        *self = (*self).max(*other);
    }
}
