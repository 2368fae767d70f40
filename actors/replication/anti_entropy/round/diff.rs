//! Finds differences by comparing a peer's listing of spans with the local rows.

use super::merge::Suspect;
use super::responder::ResponseLimits;
use crate::anti_entropy::message::{ListedRows, SpanListing};
use crate::anti_entropy::replica::LocalReplica;
use crate::anti_entropy::span::Span;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, ShardIndex};
use troupe_store::StoreError;

/// The differences found in one listing.
#[derive(Debug, Default)]
pub(super) struct Differences {
    /// Items that differ.
    pub(super) suspects: Vec<Suspect>,
    /// Spans to list next: runs that differ, and the remainder that was not reached.
    pub(super) spans: Vec<Span>,
}

/// Compares the peer's listings with the local items. Returns `None` if a listing lies outside its requested span.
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
        let Some(span) = asked.pop_front() else { return Ok(None) };
        let is_inside = |key: &ItemKey| span.contains(shard, key);
        let (ListedRows::Items(rows) | ListedRows::Runs(rows)) = &part.rows;
        if !rows.iter().all(|(key, _)| is_inside(key)) || !part.through.iter().all(is_inside) {
            return Ok(None);
        }
        let covered = match &part.through {
            Some(through) => Span { last: Some(through.clone()), ..span.clone() },
            None => span.clone(),
        };
        match part.rows {
            ListedRows::Items(rows) => compare_items(replica, shard, &covered, &rows, limits, &mut found)?,
            ListedRows::Runs(runs) => compare_runs(replica, shard, &covered, &runs, limits, &mut found)?,
        }
        if let Some(through) = part.through {
            found.spans.push(span.after_key(through));
        }
    }
    found.spans.extend(asked);
    Ok(Some(found))
}

/// The most local items compared with one listing. It exceeds the listing's length, because the peer may lack items.
fn own_rows_max(limits: ResponseLimits) -> usize {
    limits.response_rows
}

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
    replica.scan(shard, span, &mut |key, own| {
        if own_rows == own_rows_max(limits) {
            return ControlFlow::Break(());
        }
        own_rows += 1;
        while let Some((lacking, digest)) = theirs.next_if(|(their_key, _)| *their_key < key) {
            found.suspects.push(Suspect::new(lacking.clone(), Some(*digest)));
        }
        let digest = theirs.next_if(|(their_key, _)| *their_key == key).map(|(_, digest)| *digest);
        if digest != Some(own) {
            found.suspects.push(Suspect::new(key.clone(), digest));
        }
        if own_rows == own_rows_max(limits) {
            reached = Some(key);
        }
        ControlFlow::Continue(())
    })?;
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
    let ends = runs.iter().map(|(last, digest)| (Some(last.clone()), *digest));
    let mut after = span.after.clone();
    for (last, digest) in ends.chain([(None, 0)]) {
        let run = Span {
            segment: span.segment,
            after: after.take(),
            last: last.clone().or_else(|| span.last.clone()),
        };
        after = last;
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
    let (mut rows, mut sum) = (0, 0);
    replica.scan(shard, span, &mut |_, digest| {
        rows += 1;
        sum ^= digest;
        if rows > limits.scan_rows { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok((rows <= limits.scan_rows).then_some(sum))
}
