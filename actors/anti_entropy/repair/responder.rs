//! The responder's side of a repair: builds the responses to requests that only read the local
//! store.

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

/// The size limits of one anti-entropy response. Tests lower the limits so that every test run
/// reaches them.
#[derive(Clone, Copy, Debug)]
pub struct ResponseLimits {
    /// The maximum number of items in a key range that is listed item by item. A larger range is
    /// listed as one digest for each run of this many items.
    pub list_rows: usize,
    /// The number of scanned items at which a response to a `List` request is cut off.
    pub scan_rows: usize,
    /// The number of keys at which a response to a `List` request is cut off. Also the maximum
    /// number of entries in one page of a bulk copy.
    pub response_rows: usize,
    /// The maximum total size of the item states in one message, in bytes. A single larger state is
    /// sent alone.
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

/// Builds the response to a peer's read-only request from the local replica. Returns `Declined` if
/// the store cannot be read, if the shard is being removed, or if the request is not read-only. May
/// block on the disk, and can be called from any thread.
pub fn respond(
    replica: &dyn LocalReplica,
    question: &AntiEntropyRequest,
    limits: ResponseLimits,
) -> AntiEntropyResponse {
    // Decline after a read error, so that the peer cannot mistake the response for equal data.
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

    // A layout change may have started to remove the shard during the read, and the clock still
    // covers the removed rows. Both checks together detect this: a shard is `Dropping` before its
    // first row is removed, and has a new writer id after its last row is removed.
    let is_intact = replica.status(shard).state != ShardState::Dropping
        && replica.summary(shard)?.writer == writer;
    Ok(if is_intact {
        answer
    } else {
        AntiEntropyResponse::Declined
    })
}

/// Reads one page of a bulk copy: as many item states from `spans` as `limits` allow, and at least
/// one state unless the spans are empty.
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

/// Builds the response to a `List` request: the listings of as many `spans` as `limits` allow, in
/// order. At least a part of the first span is listed.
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

/// Empties `rows`, and returns their summary as one run: the last key and the XOR of the digests.
/// Returns `None` if `rows` was empty.
fn run_of(rows: &mut Vec<(ItemKey, u64)>) -> Option<(ItemKey, u64)> {
    let digest = rows.iter().fold(0, |digest, (_, item)| digest ^ item);
    rows.drain(..).next_back().map(|(last, _)| (last, digest))
}
