//! Builds the states that each side merges to repair differing items.

use crate::anti_entropy::replica::{FetchedStates, LocalReplica};
use std::collections::VecDeque;
use troupe_base::ids::{ItemKey, Partition, ShardIndex};
use troupe_shard::{ItemState, States};
use troupe_store::StoreError;

/// An item that differs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Suspect {
    /// The item.
    pub(super) key: ItemKey,
    /// The peer's most recent digest of it.
    pub(super) theirs: Option<u64>,
    /// The partition's names, if the peer has sent them.
    pub(super) partition: Option<Partition>,
}

impl Suspect {
    /// An item whose digest at the peer is `theirs`.
    pub(super) fn new(key: ItemKey, theirs: Option<u64>) -> Suspect {
        Suspect { key, theirs, partition: None }
    }
}

/// Items that are being merged locally.
pub(super) struct MergePage {
    /// What to merge; `None` if neither replica holds any of the items.
    pub(super) merge: Option<States>,
    /// The items.
    pub(super) suspects: Vec<Suspect>,
}

/// Builds the local merge from the peer's states. An item that the peer lacks is merged as an empty state, which the
/// peer's clock fills. Returns `None` if a state does not belong to the requested key.
pub(super) fn local_merge(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    theirs: FetchedStates,
    mut suspects: Vec<Suspect>,
    bytes_max: usize,
) -> Result<Option<MergePage>, StoreError> {
    let FetchedStates { clock, states } = theirs;
    let mut to_merge = Vec::with_capacity(states.len());
    let mut lacking = Vec::new();
    for (suspect, state) in suspects.iter_mut().zip(states) {
        match state {
            Some(state) if state.key() == suspect.key => {
                suspect.partition = Some(state.partition.clone());
                to_merge.push(state);
            }
            Some(_) => return Ok(None),
            None => lacking.push(suspect.key.clone()),
        }
    }
    let mut lacking = lacking.as_slice();
    while !lacking.is_empty() {
        // The peer cannot name the items that it lacks, so the names come from here. An item that both lack is equal.
        let own = replica.states(shard, lacking, bytes_max)?.states;
        lacking = lacking.get(own.len().max(1)..).unwrap_or_default();
        let empty = own.into_iter().flatten().map(|own| ItemState::lacking(own.partition, own.sort_key));
        to_merge.extend(empty);
    }
    let merge = (!to_merge.is_empty()).then_some(States::new(clock, to_merge));
    Ok(Some(MergePage { merge, suspects }))
}

/// Builds a push from the front of `merged`: at most `page` items, and no more than fit in one message. Returns `None`
/// if the peer needs none of the items taken.
pub(super) fn next_push(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    merged: &mut VecDeque<Suspect>,
    page: usize,
    states: impl FnOnce(&[ItemKey]) -> Result<FetchedStates, StoreError>,
) -> Result<Option<States>, StoreError> {
    let page: Vec<Suspect> = merged.drain(..merged.len().min(page)).collect();
    let keys: Vec<ItemKey> = page.iter().map(|suspect| suspect.key.clone()).collect();
    let own = replica.digests(shard, &keys)?;
    // Skip items that are equal now: the peer was ahead.
    let behind = page.into_iter().zip(own).filter(|(suspect, own)| suspect.theirs != *own);
    let mut behind: Vec<Suspect> = behind.map(|(suspect, _)| suspect).collect();
    if behind.is_empty() {
        return Ok(None);
    }
    let keys: Vec<ItemKey> = behind.iter().map(|suspect| suspect.key.clone()).collect();
    let FetchedStates { clock, states: own } = states(&keys)?;
    for suspect in behind.split_off(own.len().clamp(1, keys.len())).into_iter().rev() {
        merged.push_front(suspect);
    }
    let state = |(suspect, own): (Suspect, Option<ItemState>)| {
        own.or_else(|| Some(ItemState::lacking(suspect.partition?, suspect.key.sort_key)))
    };
    let states: Vec<ItemState> = behind.into_iter().zip(own).filter_map(state).collect();
    Ok((!states.is_empty()).then_some(States::new(clock, states)))
}
