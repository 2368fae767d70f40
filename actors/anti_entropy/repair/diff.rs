//! Finds differences by comparing a peer's listing of spans with the local rows.

use super::responder::ResponseLimits;
use crate::message::{ListedRows, SpanListing};
use crate::replica::{FetchedStates, LocalReplica, Span, scan_in_order};
use std::collections::VecDeque;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, Partition, ShardIndex};
use troupe_shard::{ItemState, States};
use troupe_store::StoreError;

/// The differences found in one listing.
#[derive(Debug, Default)]
pub(super) struct Differences {
    /// Items that differ.
    pub(super) suspects: Vec<Suspect>,
    /// Spans to list next: runs that differ, and the remainder that was not reached.
    pub(super) spans: Vec<Span>,
}

/// Compares the peer's listings with the local items. Returns `None` if a listing lies outside its
/// requested span.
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

    // The spans that the peer did not reach are asked for again.
    found.spans.extend(asked);
    Ok(Some(found))
}

/// Compares more local items than a listing has, because the peer may lack items.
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

        // The peer's items before this key are missing here.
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

    // After a scan that was cut short, the rest is listed again. After a whole one, the peer's
    // remaining items are missing here.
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

        // That gap is empty if the last run ends where the span does.
        if run.after.is_some() && run.after == run.last {
            continue;
        }
        if own_digest(replica, shard, &run, limits)? != Some(digest) {
            found.spans.push(run);
        }
    }
    Ok(())
}

/// The digest of the local items in the span; `None` if there are too many to equal any run.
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

/// An item that differs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Suspect {
    pub(super) key: ItemKey,
    /// The peer's most recent digest of it.
    pub(super) theirs: Option<u64>,
    /// The partition's names, if the peer has sent them.
    pub(super) partition: Option<Partition>,
}

impl Suspect {
    /// An item whose digest at the peer is `theirs`.
    pub(super) fn new(key: ItemKey, theirs: Option<u64>) -> Suspect {
        Suspect {
            key,
            theirs,
            partition: None,
        }
    }
}

/// Builds the local merge from the peer's states. An item that the peer lacks is merged as an empty
/// state, which the peer's clock fills. Returns `None` if a state does not belong to the requested
/// key.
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
        // The peer cannot name the items that it lacks, so the names come from here. An item that
        // both lack is equal.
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

/// Builds a push from the front of `merged`: at most `page` items, and no more than fit in one
/// message. Returns `None` if the peer needs none of the items taken.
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

    // Skip items that are equal now: the peer was ahead.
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
    // The items that did not fit go back, for the next push.
    let left_over = behind.split_off(own.len().clamp(1, keys.len()));
    for suspect in left_over.into_iter().rev() {
        merged.push_front(suspect);
    }

    // An item without a row here is pushed as an empty state, which this replica's clock fills.
    let state = |(suspect, own): (Suspect, Option<ItemState>)| {
        own.or_else(|| Some(ItemState::lacking(suspect.partition?, suspect.key.sort_key)))
    };
    let states: Vec<ItemState> = behind.into_iter().zip(own).filter_map(state).collect();
    Ok((!states.is_empty()).then_some(States::new(clock, states)))
}
