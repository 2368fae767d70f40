//! Responses that only read the local store.

use crate::message::{
    AntiEntropyRequest, AntiEntropyResponse, CopiedPage, ListedRows, SpanListing,
};
use crate::replica::{FetchedStates, LocalReplica, Span, scan_in_order};
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, ShardIndex};
use troupe_base::knob::Knob;
use troupe_base::limits::{
    ANTI_ENTROPY_LIST_ROWS, ANTI_ENTROPY_LISTED_KEYS_MAX, ANTI_ENTROPY_SCAN_ROWS_MAX,
    ANTI_ENTROPY_STATES_BYTES_MAX,
};
use troupe_shard::States;
use troupe_store::{ShardState, StoreError};

/// Size limits of one response. Tests lower them so that every run reaches them.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// The most items that are listed individually. A larger span is summarised in runs of this
    /// length.
    pub list_rows: usize,
    /// Items that are scanned for one listing response.
    pub scan_rows: usize,
    /// Keys that are returned in one listing response, and states in one page of a copy.
    pub response_rows: usize,
    /// Bytes of states in one message, unless a single one is larger.
    pub states_bytes: usize,
}

impl Default for ResponseLimits {
    fn default() -> ResponseLimits {
        ResponseLimits {
            list_rows: Knob::AntiEntropyListRows.or(ANTI_ENTROPY_LIST_ROWS),
            scan_rows: Knob::AntiEntropyScanRows.or(ANTI_ENTROPY_SCAN_ROWS_MAX),
            response_rows: Knob::AntiEntropyListedKeys.or(ANTI_ENTROPY_LISTED_KEYS_MAX),
            states_bytes: Knob::AntiEntropyStatesBytes.or(ANTI_ENTROPY_STATES_BYTES_MAX),
        }
    }
}

/// Answers a request that only reads. It may wait for the disk, and runs on any thread.
pub fn respond(
    replica: &dyn LocalReplica,
    question: &AntiEntropyRequest,
    limits: ResponseLimits,
) -> AntiEntropyResponse {
    // A read error must not look like equal data.
    read(replica, question, limits).unwrap_or(AntiEntropyResponse::Declined)
}

fn read(
    replica: &dyn LocalReplica,
    question: &AntiEntropyRequest,
    limits: ResponseLimits,
) -> Result<AntiEntropyResponse, StoreError> {
    let Some(shard) = question.shard() else {
        return Ok(AntiEntropyResponse::Declined);
    };
    let writer = replica.summary(shard)?.writer;

    let answer = match question {
        AntiEntropyRequest::Segments(_) => {
            AntiEntropyResponse::Segments(writer, replica.segments(shard)?)
        }
        AntiEntropyRequest::List(_, spans) => {
            AntiEntropyResponse::Listed(writer, list(replica, shard, spans, limits)?)
        }
        AntiEntropyRequest::Digests(_, keys) => {
            AntiEntropyResponse::Digests(writer, replica.digests(shard, keys)?)
        }
        AntiEntropyRequest::Fetch(_, keys) => {
            let FetchedStates { clock, states } =
                replica.states(shard, keys, limits.states_bytes)?;
            AntiEntropyResponse::Fetched {
                writer,
                clock,
                states,
            }
        }
        AntiEntropyRequest::Copy(_, spans) => {
            AntiEntropyResponse::Copied(writer, page(replica, shard, spans, limits)?)
        }
        AntiEntropyRequest::IdempotencyRecords(_, span) => {
            let (idempotency_records, is_cut) = replica.idempotency_records(
                shard,
                *span,
                limits.response_rows,
                limits.states_bytes,
            )?;
            let states = States {
                idempotency_records,
                ..States::default()
            };
            AntiEntropyResponse::Copied(writer, CopiedPage { states, is_cut })
        }
        AntiEntropyRequest::Compare(..)
        | AntiEntropyRequest::Push(..)
        | AntiEntropyRequest::Finish { .. } => AntiEntropyResponse::Declined,
    };

    // The layout may have taken the shard away meanwhile, and the clock covers the rows that its
    // removal has deleted. A shard is `Dropping` before the first row goes, and has another writer
    // id after the last.
    let is_intact = replica.status(shard).state != ShardState::Dropping
        && replica.summary(shard)?.writer == writer;
    Ok(if is_intact {
        answer
    } else {
        AntiEntropyResponse::Declined
    })
}

/// As many states of the spans as the limits allow, and at least one if there is any.
fn page(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    spans: &[Span],
    limits: ResponseLimits,
) -> Result<CopiedPage, StoreError> {
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut is_cut = false;
    let clock = replica.scan_states(shard, spans, &mut |state| {
        bytes += state.bytes();
        is_cut = items.len() >= limits.response_rows
            || (bytes > limits.states_bytes && !items.is_empty());
        if is_cut {
            return ControlFlow::Break(());
        }
        items.push(state);
        ControlFlow::Continue(())
    })?;

    Ok(CopiedPage {
        states: States::new(clock, items),
        is_cut,
    })
}

/// Lists as many of the spans as the limits allow, in order, and at least a part of the first.
fn list(
    replica: &dyn LocalReplica,
    shard: ShardIndex,
    spans: &[Span],
    limits: ResponseLimits,
) -> Result<Vec<SpanListing>, StoreError> {
    let mut parts = Vec::new();
    let mut scanned = 0;
    let mut listed = 0;
    for span in spans {
        if scanned >= limits.scan_rows || listed >= limits.response_rows {
            break;
        }

        let part = list_span(replica, shard, span, limits)?;
        let is_cut = part.through.is_some();
        listed += part.rows.keys().len();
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
    scan_in_order(replica, shard, span, &mut |key, digest| {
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

    // A span that fits into one run is listed item by item.
    if runs.is_empty() && !is_cut {
        return Ok(SpanListing {
            rows: ListedRows::Items(rows),
            through: None,
        });
    }

    runs.extend(run_of(&mut rows));
    let through = runs.last().filter(|_| is_cut).map(|(last, _)| last.clone());
    Ok(SpanListing {
        rows: ListedRows::Runs(runs),
        through,
    })
}

/// Drains `rows` into a run: the last key and the XOR of the digests.
fn run_of(rows: &mut Vec<(ItemKey, u64)>) -> Option<(ItemKey, u64)> {
    let digest = rows.iter().fold(0, |digest, (_, item)| digest ^ item);
    rows.drain(..).next_back().map(|(last, _)| (last, digest))
}
