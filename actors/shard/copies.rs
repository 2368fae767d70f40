//! *Copies*: large values that a transaction writes although the replicas already store the same
//! bytes. A touch stores a value again under a new dot, and a lease moves a job to a new key.
//!
//! A message to another replica leaves a copy empty, and names its *source* instead: the stored
//! value with the same bytes. The receiver restores the copy from its own rows before it processes
//! the message. If it lacks a source, it processes nothing, and the sender sends the whole values.
//!
//! ```text
//! copy = hash[16] ‖ len ‖ sort key ‖ dot ‖ len ‖ the source's sort key ‖ the source's dot
//! dot  = writer varint ‖ time varint
//! ```

use super::ItemState;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{ItemKey, SortKey};
use troupe_base::limits::{MESSAGE_BYTES_MAX, PROPOSAL_COPIES_MAX};
use troupe_causality::Dot;
use troupe_store::Snapshot;

/// Identifies a value in a proposal, and a stored value of the same partition with the same bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ValueCopy {
    pub key: ItemKey,
    pub dot: Dot,
    pub source_sort_key: SortKey,
    pub source_dot: Dot,
}

impl ValueCopy {
    /// Returns whether messages may omit copies in a cluster with this active format version.
    pub fn may_be_omitted(format: FormatVersion) -> bool {
        format >= FormatVersion::V0_2
    }

    pub(super) fn source_key(&self) -> ItemKey {
        ItemKey {
            partition: self.key.partition,
            sort_key: self.source_sort_key.clone(),
        }
    }
}

/// Returns `items` with the values of `copies` emptied.
pub(super) fn omit(items: &[ItemState], copies: &[ValueCopy]) -> Vec<ItemState> {
    replace(items, copies, |_| Some(&[])).expect("every copy has a replacement")
}

/// Reverses [`omit`] with the sources in `snapshot`. Returns `None` if a source is missing or
/// unreadable, or if the result would exceed the limits of a message.
pub(super) fn restore(
    items: &[ItemState],
    copies: &[ValueCopy],
    snapshot: &impl Snapshot,
) -> Option<Vec<ItemState>> {
    if copies.len() > PROPOSAL_COPIES_MAX {
        return None;
    }

    // Read each item only once, because a read verifies the checksums of all its values.
    let mut sources = BTreeMap::new();
    for key in copies.iter().map(ValueCopy::source_key) {
        if let Entry::Vacant(place) = sources.entry(key) {
            let item = snapshot.item(place.key()).ok()??;
            place.insert(item);
        }
    }

    let mut bytes_left = MESSAGE_BYTES_MAX;
    replace(items, copies, |copy| {
        let mut siblings = sources.get(&copy.source_key())?.siblings();
        let (_, source) = siblings.find(|(dot, _)| *dot == copy.source_dot)?;
        let bytes = source.bytes()?;
        bytes_left = bytes_left.checked_sub(bytes.len())?;
        Some(bytes)
    })
}

/// Returns `items` with the bytes of each copy replaced by the result of `bytes_of`, or `None` if
/// that returns `None`. Skips a copy that `items` lack because a later write has overwritten it.
fn replace<'v>(
    items: &[ItemState],
    copies: &[ValueCopy],
    mut bytes_of: impl FnMut(&ValueCopy) -> Option<&'v [u8]>,
) -> Option<Vec<ItemState>> {
    let copies: BTreeMap<_, _> = copies
        .iter()
        .map(|copy| ((&copy.key, copy.dot), copy))
        .collect();

    let replace_in = |state: &ItemState| {
        let key = state.key();
        let mut item = state.item();
        let mut is_changed = false;
        for (dot, value) in item.siblings_mut() {
            if let Some(copy) = copies.get(&(&key, dot))
                && let Some(bytes) = value.bytes_mut()
            {
                *bytes = Cow::Borrowed(bytes_of(copy)?);
                is_changed = true;
            }
        }

        Some(match is_changed {
            true => ItemState::own(state.partition.clone(), key.sort_key, item.encode().into()),
            false => state.clone(),
        })
    };
    items.iter().map(replace_in).collect()
}
