//! PollRange: waits until items of a range have changed since a seen marker, and returns them.
//!
//! The poll subscribes, asks the replicas for their sequence numbers, and then reads. A commit
//! after the subscription wakes the poll, and every commit up to those sequence numbers is in the
//! read snapshots taken afterwards. Therefore the new marker never covers a change that the client
//! did not receive.
//!
//! A marker expires when tombstones anywhere in its shard are garbage-collected, and a 304 response
//! cannot carry a new marker. A poll with an old marker therefore gets a response with a new
//! marker, even if no item has changed.

use super::garage_tokens::seen_range;
use super::item_json::{ItemFields, push_item};
use super::listing::Listing;
use super::pages::{PageEnd, Pages, json_response_from, next_page};
use super::poll::{PollRead, PollTerms, poll_timeout, wait_for_changes};
use super::request::{null_is_false, parse, range_query};
use super::service::{Admitted, CallResult, Service};
use crate::http::error::ApiError;
use crate::http::json::push_string;
use crate::http::response_budget::ResponseBudget;
use serde::Deserialize;
use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::ids::{Partition, PartitionHash};
use troupe_causality::{Expiry, MarkerError, SeenMarker, TokenKey};
use troupe_data_plane::BucketOrigin;
use troupe_polls::range_poll::{PollDecision, RangeChange, RangeChanges, renewal_of};
use troupe_quorum::ReadError;
use troupe_quorum::subscription::QuorumSubscription;
use troupe_shard::Watched;
use troupe_store::range::KeyRange;

pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    let partition = request.partition()?;
    let tokens = request.control.token_key.clone();
    let polled = partition.clone();
    let key = tokens.clone();
    let PollRange {
        range,
        timeout,
        seen,
        with_etags,
    } = request
        .parse(move |body, _| parse_poll_range(body, &polled, &key))
        .await?;

    let seen = match seen {
        BroughtMarker::Nothing => None,
        BroughtMarker::Own(marker) => Some(marker),
        BroughtMarker::Foreign(text) => {
            let origin = Box::pin(service.origin(request)).await?;
            let marker = origin.and_then(|origin| translate(&origin, &partition, &text));
            Some(marker.ok_or(MarkerError::Forged)?)
        }
    };

    let replicas = service.readers(request)?;
    let memory = service.response_budget(request);
    let terms = PollTerms::new(
        service,
        request,
        Watched::Range(partition.hash, range.clone()),
        timeout,
    );

    CallResult::later(async move {
        // A read that finds no changes advances this marker, so that the next read does not compare
        // the same items again.
        let mut reached = seen.clone().unwrap_or_default();
        let read = async |_: &mut QuorumSubscription| {
            let issued = replicas.time().now().earliest;
            let renewal = seen
                .as_ref()
                .and_then(|seen| renewal_of(seen, issued, replicas.marker_renewal()));
            let changes = replicas
                .changes(&partition, range.clone(), reached.clone())
                .await?;
            let pages = ChangedItems {
                changes,
                issued,
                tokens: tokens.clone(),
                partition: partition.hash,
                with_etags,
                has_items: false,
                marker: SeenMarker::default(),
            };
            respond_if_changed(pages, renewal, &memory, &mut reached).await
        };
        wait_for_changes(terms, read).await
    })
}

range_query! {
    /// The JSON body of a PollRange request.
    struct RawPoll {
        /// How long to wait, in seconds. The default and the limits are the same as for PollItem.
        timeout: Option<u64>,
        /// The seen marker from an earlier response for this range, or for a range that contains
        /// it.
        seen_marker: Option<String>,
        /// Whether to include each item's `etag` in the response.
        #[serde(default, deserialize_with = "null_is_false")]
        etags: bool,
    }
}

/// A validated PollRange request.
#[derive(Debug)]
pub struct PollRange {
    range: KeyRange,
    timeout: Duration,
    seen: BroughtMarker,
    with_etags: bool,
}

#[derive(Debug)]
enum BroughtMarker {
    /// The request has no seen marker, or one issued by Garage. The poll returns the whole range
    /// without waiting.
    Nothing,
    Own(SeenMarker),
    /// A seen marker that failed verification. It is either forged or was issued before the bucket
    /// was restored from a backup.
    Foreign(String),
}

/// Parses and validates the body of a PollRange request, and decodes its seen marker.
pub fn parse_poll_range(
    body: &[u8],
    partition: &Partition,
    tokens: &TokenKey,
) -> Result<PollRange, ApiError> {
    let mut poll: RawPoll = parse(body)?;
    let listing = poll.take_bounds();
    let seen = match poll.seen_marker {
        None => BroughtMarker::Nothing,
        Some(text) => match seen_range(tokens, partition.hash, &text) {
            Err(ApiError::Marker(MarkerError::Forged)) => BroughtMarker::Foreign(text),
            opened => opened?.map_or(BroughtMarker::Nothing, BroughtMarker::Own),
        },
    };
    Ok(PollRange {
        range: listing.range()?,
        timeout: poll_timeout(poll.timeout),
        seen,
        with_etags: poll.etags,
    })
}

/// Converts a seen marker that was issued before the bucket was restored from a backup. The result
/// contains only the translated history stamp, so the poll reports the marker as expired or lost.
/// Returns `None` if the marker is not valid for the backup either.
fn translate(origin: &BucketOrigin, partition: &Partition, text: &str) -> Option<SeenMarker> {
    let former = origin.partition(partition);
    let mut marker = origin.backup.marker_keys.open(former.hash, text).ok()?;
    let shards = [former.shard()].into_iter().collect();
    let stamp = origin.translate(&marker.take_stamp()?, &shards);
    Some(SeenMarker::default().stamped(&stamp))
}

/// Reads the range until it finds an item that the client has not seen, and then starts the
/// response.
///
/// `renewal` is the time at which the client's seen marker must be replaced. If it is `None`, the
/// client needs a new marker now, and gets a response even without changes. If no response is
/// started, `reached` is set to the marker that the response would have contained.
async fn respond_if_changed(
    mut pages: ChangedItems,
    renewal: Option<Expiry>,
    memory: &ResponseBudget,
    reached: &mut SeenMarker,
) -> Result<PollRead, ApiError> {
    let mut first = br#"{"items":["#.to_vec();
    loop {
        // One commit may wake thousands of polls. The memory budget lets only a few of them read at
        // a time.
        let (end, share) = next_page(&mut pages, &mut first, memory).await?;
        match PollDecision::of(pages.has_items, end == PageEnd::Last, renewal.is_none()) {
            PollDecision::Respond => {
                return Ok(PollRead::Changed(json_response_from(
                    first,
                    end,
                    pages,
                    share,
                    memory.clone(),
                )));
            }
            PollDecision::ReadMore => drop(share),
            PollDecision::Unchanged => {
                *reached = pages.marker;
                return Ok(PollRead::Unchanged {
                    readers: pages.changes.readers(),
                    expiry: renewal,
                });
            }
        }

        tokio::task::yield_now().await;
    }
}

/// Generates the PollRange response body, `{"items":[…],"seenMarker":…}`, page by page. The caller
/// writes the opening `{"items":[`.
struct ChangedItems {
    changes: RangeChanges,
    /// The time at which the read began, which becomes the issue time of the new seen marker.
    issued: WallMs,
    tokens: TokenKey,
    partition: PartitionHash,
    with_etags: bool,
    has_items: bool,
    /// The new seen marker for the response. Set when the last page is read.
    marker: SeenMarker,
}

impl Pages for ChangedItems {
    async fn next_page(
        &mut self,
        out: &mut Vec<u8>,
        item_bytes_max: usize,
    ) -> Result<PageEnd, ReadError> {
        let ChangedItems {
            changes,
            issued,
            tokens,
            partition,
            with_etags,
            has_items,
            marker,
        } = self;

        let mut emit = |change: RangeChange<'_>| match change {
            RangeChange::Marker(next) => {
                *marker = next.issued_at(*issued);
                out.extend_from_slice(br#"],"seenMarker":"#);
                push_string(out, &tokens.seal_marker(*partition, marker));
            }
            RangeChange::Item(sort_key, item) => {
                if std::mem::replace(has_items, true) {
                    out.push(b',');
                }
                push_item(
                    out,
                    *partition,
                    sort_key,
                    item,
                    tokens,
                    ItemFields {
                        etag: *with_etags,
                        values: true,
                    },
                );
            }
        };

        if !changes.next_page(item_bytes_max, &mut emit).await? {
            return Ok(PageEnd::More);
        }
        out.push(b'}');
        Ok(PageEnd::Last)
    }
}
