//! Responses that only read the local store.

use crate::anti_entropy::message::{EntropyResponse, ListedRows, SpanListing};
use crate::anti_entropy::replica::{FetchedStates, LocalReplica};
use crate::anti_entropy::span::Span;
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, ShardIndex, WriterId};
use troupe_base::limits::{
    ENTROPY_LIST_ROWS, ENTROPY_LISTED_KEYS_MAX, ENTROPY_SCAN_ROWS_MAX, ENTROPY_STATES_BYTES_MAX,
};
use troupe_base::mutation::{Mutation, is_on};
use troupe_store::StoreError;

/// Size limits of one response. The simulator lowers them so that every run reaches them.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// The most items that are listed individually. A larger span is summarised in runs of this length.
    pub list_rows: usize,
    /// Items that are scanned for one listing response.
    pub scan_rows: usize,
    /// Keys that are returned in one listing response.
    pub response_rows: usize,
    /// Bytes of states in one message, unless a single one is larger.
    pub states_bytes: usize,
}

impl Default for ResponseLimits {
    fn default() -> ResponseLimits {
        ResponseLimits {
            list_rows: ENTROPY_LIST_ROWS,
            scan_rows: ENTROPY_SCAN_ROWS_MAX,
            response_rows: ENTROPY_LISTED_KEYS_MAX,
            states_bytes: ENTROPY_STATES_BYTES_MAX,
        }
    }
}

/// Lists as many of the spans as the limits allow, in order, and at least a part of the first.
pub(crate) fn list(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    spans: &[Span],
    limits: ResponseLimits,
) -> Result<Vec<SpanListing>, StoreError> {
    let mut parts = Vec::new();
    let (mut scanned, mut listed) = (0, 0);
    for span in spans {
        if scanned >= limits.scan_rows || listed >= limits.response_rows {
            break;
        }
        let part = list_span(replica, shard, span, limits)?;
        let is_cut = part.through.is_some();
        listed += match &part.rows {
            ListedRows::Items(rows) | ListedRows::Runs(rows) => rows.len(),
        };
        scanned += match &part.rows {
            ListedRows::Items(rows) => rows.len(),
            ListedRows::Runs(rows) => rows.len() * limits.list_rows,
        };
        parts.push(part);
        if is_cut {
            break;
        }
    }
    Ok(parts)
}

fn list_span(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    span: &Span,
    limits: ResponseLimits,
) -> Result<SpanListing, StoreError> {
    let mut rows: Vec<(ItemKey, u64)> = Vec::new();
    let mut runs: Vec<(ItemKey, u64)> = Vec::new();
    let mut scanned = 0;
    let mut is_cut = false;
    replica.scan(shard, span, &mut |key, digest| {
        if rows.len() == limits.list_rows {
            runs.extend(run_of(&mut rows));
        }
        if scanned == limits.scan_rows {
            is_cut = true;
            return ControlFlow::Break(());
        }
        scanned += 1;
        rows.push((key, digest));
        ControlFlow::Continue(())
    })?;
    if runs.is_empty() && !is_cut {
        return Ok(SpanListing { rows: ListedRows::Items(rows), through: None });
    }
    runs.extend(run_of(&mut rows));
    let through = runs.last().filter(|_| is_cut).map(|(last, _)| last.clone());
    Ok(SpanListing { rows: ListedRows::Runs(runs), through })
}

/// Drains `rows` into a run: the last key and the XOR of the digests.
fn run_of(rows: &mut Vec<(ItemKey, u64)>) -> Option<(ItemKey, u64)> {
    let digest = rows.iter().fold(0, |digest, (_, item)| digest ^ item);
    rows.drain(..).next_back().map(|(last, _)| (last, digest))
}

/// Reads states for a peer, with the clock that fills them.
pub(crate) fn states(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    keys: &[ItemKey],
    limits: ResponseLimits,
) -> Result<FetchedStates, StoreError> {
    let mut states = replica.states(shard, keys, limits.states_bytes)?;
    if is_on(Mutation::StateSentStripped) {
        states.clock = troupe_causality::Context::empty();
    }
    Ok(states)
}

/// The response to [`EntropyRequest::Fetch`].
pub(crate) fn fetched(writer: WriterId, states: FetchedStates) -> EntropyResponse {
    EntropyResponse::Fetched { writer, clock: states.clock, states: states.states }
}
