//! Finds differences by comparing a peer's listing of spans with the local rows.

use super::responder::ResponseLimits;
use crate::message::{ListedRows, SpanListing};
use crate::replica::{FetchedStates, LocalReplica, Span, scan_in_order};
use std::collections::VecDeque;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, Partition, ShardIndex};
use troupe_shard::{ItemState, States};
use troupe_store::StoreError;

/// The differences that were found by comparing one `List` response from the peer with the local
/// items.
#[derive(Debug, Default)]
pub(super) struct Differences {
    /// The items whose digests differ between the two replicas, including items that only one
    /// replica has.
    pub(super) suspects: Vec<Suspect>,
    /// The key ranges to list next: runs of items whose digests differ, and ranges that have not
    /// been compared yet.
    pub(super) spans: Vec<Span>,
}

/// Compares the peer's listings (`parts`) of the requested spans (`asked`) with the local items,
/// and returns the differences. Returns `None` if the response is invalid, because it has more
/// listings than spans or a listing lies outside its span.
pub(super) fn differing(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    asked: Vec<Span>,
    parts: Vec<SpanListing>,
    limits: ResponseLimits,
) -> Result<Option<Differences>, StoreError> {
    let mut found = Differences::default();
    let mut asked: VecDeque<Span> = asked.into();
    for part in parts {
        let Some(span) = asked.pop_front() else {
            return Ok(None);
        };
        let is_inside = |key: &ItemKey| span.contains(shard, key);
        let are_rows_inside = part.rows.keys().iter().all(|(key, _)| is_inside(key));
        if !are_rows_inside || !part.through.iter().all(is_inside) {
            return Ok(None);
        }

        let covered = Span {
            last: part.through.clone().or_else(|| span.last.clone()),
            ..span.clone()
        };
        match part.rows {
            ListedRows::Items(rows) => {
                compare_items(replica, shard, &covered, &rows, limits, &mut found)?;
            }
            ListedRows::Runs(runs) => {
                compare_runs(replica, shard, &covered, &runs, limits, &mut found)?;
            }
        }
        if let Some(through) = part.through {
            found.spans.push(span.after_key(through));
        }
    }

    // Request the spans that did not fit in the peer's response again.
    found.spans.extend(asked);
    Ok(Some(found))
}

/// Compares the peer's item-by-item listing of `span` with the local items, and adds the differing
/// items to `found`.
///
/// The local replica may have many more items in the span than the peer has listed. The scan
/// therefore stops after `limits.response_rows` local items, and adds the rest of the span to
/// `found` to be listed again.
fn compare_items(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    span: &Span,
    theirs: &[(ItemKey, u64)],
    limits: ResponseLimits,
    found: &mut Differences,
) -> Result<(), StoreError> {
    let mut theirs = theirs.iter().peekable();
    let mut own_rows = 0;
    let mut reached = None;
    scan_in_order(replica, shard, span, &mut |key, own| {
        if own_rows == limits.response_rows {
            return ControlFlow::Break(());
        }
        own_rows += 1;

        // The peer's items that sort before this key are missing locally.
        while let Some((lacking, digest)) = theirs.next_if(|(their_key, _)| *their_key < key) {
            found
                .suspects
                .push(Suspect::new(lacking.clone(), Some(*digest)));
        }

        let digest = theirs
            .next_if(|(their_key, _)| *their_key == key)
            .map(|(_, digest)| *digest);
        if digest != Some(own) {
            found.suspects.push(Suspect::new(key.clone(), digest));
        }

        if own_rows == limits.response_rows {
            reached = Some(key);
        }
        ControlFlow::Continue(())
    })?;

    // If the local scan stopped early, list the rest of the span again. Otherwise the peer's
    // remaining items are missing locally.
    match reached {
        Some(key) => found.spans.push(span.after_key(key)),
        None => {
            let lacking = theirs.map(|(key, digest)| Suspect::new(key.clone(), Some(*digest)));
            found.suspects.extend(lacking);
        }
    }
    Ok(())
}

fn compare_runs(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    span: &Span,
    runs: &[(ItemKey, u64)],
    limits: ResponseLimits,
    found: &mut Differences,
) -> Result<(), StoreError> {
    // The peer has no items between its last run and the end of the span.
    let ends = runs
        .iter()
        .map(|(last, digest)| (Some(last.clone()), *digest));

    let mut after = span.after.clone();
    for (last, digest) in ends.chain([(None, 0)]) {
        let run = Span {
            segment: span.segment,
            after: after.take(),
            last: last.clone().or_else(|| span.last.clone()),
        };
        after = last;

        // The range after the last run is empty if that run ends where the span ends.
        if run.after.is_some() && run.after == run.last {
            continue;
        }
        if own_digest(replica, shard, &run, limits)? != Some(digest) {
            found.spans.push(run);
        }
    }
    Ok(())
}

/// Returns the XOR of the digests of the local items in `span`. Returns `None` if the span has more
/// than `limits.scan_rows` items, which is too many to match any run that the peer has listed.
fn own_digest(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    span: &Span,
    limits: ResponseLimits,
) -> Result<Option<u64>, StoreError> {
    let mut rows = 0;
    let mut sum = 0;
    scan_in_order(replica, shard, span, &mut |_, digest| {
        rows += 1;
        sum ^= digest;
        if rows > limits.scan_rows {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    Ok((rows <= limits.scan_rows).then_some(sum))
}

/// An item whose digest differs between the local replica and the peer, and that may need to be
/// repaired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Suspect {
    pub(super) key: ItemKey,
    /// The digest that the peer most recently reported for the item, or `None` if the peer has
    /// neither a value nor a tombstone for it.
    pub(super) theirs: Option<u64>,
    /// The item's partition (bucket and partition key), once the peer has sent the item's state.
    /// `key` contains only the partition's hash.
    pub(super) partition: Option<Partition>,
}

impl Suspect {
    /// Creates the entry for a differing item. `theirs` is the peer's digest of the item, or `None`
    /// if the peer lacks the item.
    pub(super) fn new(key: ItemKey, theirs: Option<u64>) -> Suspect {
        Suspect {
            key,
            theirs,
            partition: None,
        }
    }
}

/// Builds the states to merge into the local shard from the peer's `Fetch` response, and records
/// each fetched item's partition in `suspects`.
///
/// An item that the peer lacks is merged as an empty state, which deletes the local values that the
/// peer's clock covers. Returns `None` if a state does not belong to the requested key.
pub(super) fn local_merge(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    theirs: FetchedStates,
    suspects: &mut [Suspect],
    bytes_max: usize,
) -> Result<Option<States>, StoreError> {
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
        // The peer cannot supply the partition of an item that it lacks, so read the partition
        // locally. An item that both replicas lack is already equal.
        let own = replica.states(shard, lacking, bytes_max)?.states;
        lacking = lacking.get(own.len().max(1)..).unwrap_or_default();
        let empty = own
            .into_iter()
            .flatten()
            .map(|own| ItemState::lacking(own.partition, own.sort_key));
        to_merge.extend(empty);
    }
    Ok(Some(States::new(clock, to_merge)))
}

/// Builds the states for the next `Push` request. Takes items from the front of `merged`: at most
/// `page` items, and no more than fit in one message. Returns `None` if the peer needs none of the
/// items that were taken.
pub(super) fn next_push(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    merged: &mut VecDeque<Suspect>,
    page: usize,
    limits: ResponseLimits,
) -> Result<Option<States>, StoreError> {
    let page: Vec<Suspect> = merged.drain(..merged.len().min(page)).collect();
    let keys: Vec<ItemKey> = page.iter().map(|suspect| suspect.key.clone()).collect();
    let own = replica.digests(shard, &keys)?;

    // Skip the items whose local digest equals the peer's after the merge. For these items, only
    // the local replica was behind.
    let behind = page
        .into_iter()
        .zip(own)
        .filter(|(suspect, own)| suspect.theirs != *own);
    let mut behind: Vec<Suspect> = behind.map(|(suspect, _)| suspect).collect();
    if behind.is_empty() {
        return Ok(None);
    }

    let keys: Vec<ItemKey> = behind.iter().map(|suspect| suspect.key.clone()).collect();
    let FetchedStates { clock, states: own } = replica.states(shard, &keys, limits.states_bytes)?;
    // Return the items that did not fit to the queue, for the next push.
    let left_over = behind.split_off(own.len().clamp(1, keys.len()));
    for suspect in left_over.into_iter().rev() {
        merged.push_front(suspect);
    }

    // An item without a local row is pushed as an empty state, which deletes the peer's values that
    // the local clock covers.
    let state = |(suspect, own): (Suspect, Option<ItemState>)| {
        own.or_else(|| Some(ItemState::lacking(suspect.partition?, suspect.key.sort_key)))
    };
    let states: Vec<ItemState> = behind.into_iter().zip(own).filter_map(state).collect();
    Ok((!states.is_empty()).then_some(States::new(clock, states)))
}
