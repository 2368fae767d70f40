//! Take: atomically returns and deletes the first items of a range, or leases the queue jobs that
//! are due. The call can wait until an item is available, and can cancel an earlier take.

use super::hang_up::despite_hang_up;
use super::idempotency_key::{idempotency, idempotency_of_step, wait_ms_max};
use super::item_json::push_live_values;
use super::listing::{Listing, single_item};
use super::request::{null_is_false, parse};
use super::seconds::Seconds;
use super::service::{Admitted, CallResult, Service, json_ok};
use super::transactor::{Transactor, transaction_of};
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_list, push_number, push_string};
use crate::http::limits::{POLL_TIMEOUT_S_MAX, TAKE_BYTES_PER_ITEM};
use crate::http::response_budget::attach_share_if_any;
use actix_web::HttpResponse;
use serde::Deserialize;
use serde_json::json;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::job::Stop;
use troupe_base::limits::{
    CONDITIONAL_ITEMS_MAX, JOB_DELAY_MS_MAX, PAGE_BYTES_MAX, TAKE_ITEMS_MAX,
};
use troupe_causality::Expiry;
use troupe_quorum::ReadError;
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, JobKey, OperationResult, TakeKind, TakeQuery,
    Transaction, TransactionBody,
};
use troupe_shard::{PollError, UnknownCause, WriteError};
use troupe_store::range::KeyRange;

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    request.grant.require_read()?;
    // Without a signed body, the holder of a presigned URL could empty the whole partition.
    if request.is_body_open {
        return Err(ApiError::Transaction {
            rule: "be signed: presign the URL with the hash of its body",
        });
    }
    let take = parse_take(request.body, &request.grant, request.partition()?)?;
    if let TakeKind::Lease { .. } = take.kind {
        service.replicas.time().now().latest?;
    }
    if take.is_cancellation {
        let cancellation = take.cancel(service.transactor(request, &request.grant));
        return CallResult::later(async move {
            let stopped = ApiError::TransactionUnknown(WriteError::Unknown(UnknownCause::Stopping));
            despite_hang_up(cancellation)
                .await
                .unwrap_or(Err(stopped))?;
            Ok(json_ok(br#"{"items":[]}"#.to_vec()))
        });
    }

    let is_poll = !take.wait.is_zero();
    let answer = Box::pin(take.run(
        service.transactor(request, &request.grant),
        service.stopping.clone(),
    ));
    Ok(CallResult::Revised {
        grant: request.grant.clone(),
        is_poll,
        answer,
    })
}

/// A validated Take request.
#[derive(Debug)]
pub struct RequestedTake {
    partition: Partition,
    once: Option<Idempotency>,
    kind: TakeKind,
    items_max: usize,
    wait: Duration,
    /// Whether the request cancels the take with the same idempotency key.
    is_cancellation: bool,
}

impl RequestedTake {
    /// Runs the Take transaction. If it finds no items and the request asks to wait, tries again
    /// whenever items may be available.
    ///
    /// When the wait ends, one final attempt is made. It stores the empty result under the
    /// idempotency key, so that no duplicate of the request can take an item afterwards, or it
    /// returns the items that a duplicate has already taken.
    async fn run(self, transactor: Transactor, stopping: Stop) -> Result<HttpResponse, ApiError> {
        let mut deadline = std::pin::pin!(tokio::time::sleep(transactor.grant.shorten(self.wait)));
        let mut waiter = (!self.wait.is_zero())
            .then(|| transactor.replicas.take_waiter(&self.partition, &self.kind));

        loop {
            // Boxed, so that the future stays small while it waits.
            let (items, share) =
                Box::pin(transactor.run(&mut self.transaction(waiter.is_some()))).await?;
            let Some(waiting) = waiter.as_mut().filter(|_| items.is_empty()) else {
                let response = json_ok(self.answer(&items));
                return Ok(attach_share_if_any(response, share));
            };

            drop(share);
            let ready = tokio::select! {
                biased;
                () = &mut deadline => None,
                () = stopping.wait() => None,
                ready = waiting.ready() => Some(ready),
            };
            match ready {
                // Without a waiter, the next attempt is the last.
                None | Some(Err(ReadError::Poll(PollError::Stopping))) => waiter = None,
                Some(ready) => ready?,
            }
        }
    }

    /// Cancels the take that has this request's idempotency key. Puts back the items that the take
    /// has deleted, and prevents a delayed attempt from taking any.
    async fn cancel(mut self, transactor: Transactor) -> Result<(), ApiError> {
        // A take of an empty range returns the recorded result of the idempotency key, or else
        // records an empty result.
        self.kind = TakeKind::Delete(KeyRange {
            low: Bound::Included(vec![0]),
            high: Bound::Excluded(vec![0]),
            descending: false,
        });
        let (items, _share) = Box::pin(transactor.run(&mut self.transaction(false))).await?;

        // Each transaction has an idempotency key of its own. Otherwise a retry could put an item
        // back again after another client has taken it.
        let operations: Vec<_> = items.into_iter().flat_map(reinsertions).collect();
        for (step, operations) in (0..).zip(operations.chunks(CONDITIONAL_ITEMS_MAX)) {
            let once = self.once.map(|once| idempotency_of_step(once, step));
            let mut transaction = transaction_of(self.partition.clone(), once, operations.to_vec());
            Box::pin(transactor.run(&mut transaction)).await?;
        }
        Ok(())
    }

    fn transaction(&self, will_wait: bool) -> Arc<Transaction> {
        Arc::new(Transaction {
            partition: self.partition.clone(),
            once: self.once,
            body: TransactionBody::Take(TakeQuery {
                kind: self.kind.clone(),
                items_max: self.items_max,
                will_wait,
            }),
            answer_bytes_max: (self.items_max * TAKE_BYTES_PER_ITEM).min(PAGE_BYTES_MAX),
            quota: None,
        })
    }

    /// Builds the response body `{"items":[{"sk":…,"v":[…]},…]}`. A leased job also has the fields
    /// `"name"` and `"attempts"`.
    fn answer(&self, items: &[OperationResult]) -> Vec<u8> {
        let mut out = br#"{"items":"#.to_vec();
        push_list(&mut out, items, |out, item| {
            let sort_key = item.sort_key.as_ref().map_or("", SortKey::as_str);
            out.extend_from_slice(br#"{"sk":"#);
            push_string(out, sort_key);
            if let (TakeKind::Lease { .. }, Some(job)) = (&self.kind, JobKey::parse(sort_key)) {
                out.extend_from_slice(br#","name":"#);
                push_string(out, job.name);
                out.extend_from_slice(br#","attempts":"#);
                push_number(out, job.attempts.into());
            }
            push_live_values(out, &item.values, "expires");
            out.push(b'}');
        });
        out.push(b'}');
        out
    }
}

/// Returns the operations that store the values of a taken item again. They replace only the take's
/// tombstone, so a value that was written since then remains as a sibling.
fn reinsertions(taken: OperationResult) -> impl Iterator<Item = ItemOperation> {
    let context = taken.item_version.context;
    taken.values.into_iter().filter_map(move |value| {
        // Keep only the time of the expiry, because the leader rejects a time to live that began
        // long ago.
        let expiry = value.expiry().map(Expiry::unix_ms).and_then(Expiry::at_ms);
        Some(ItemOperation {
            sort_key: taken.sort_key.clone()?,
            condition: None,
            wants_values: false,
            action: Some(ItemAction::Insert(
                context.clone(),
                value.with_expiry(expiry),
            )),
        })
    })
}

/// The JSON body of a Take request. Unknown fields are rejected, because ignoring a misspelt bound
/// would delete items outside the intended range.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawTake {
    /// Selects only sort keys that begin with this prefix.
    prefix: Option<String>,
    /// The first sort key, inclusive. It must begin with `prefix`.
    start: Option<String>,
    /// The last sort key, exclusive.
    end: Option<String>,
    /// The maximum number of items to take. Defaults to 1.
    limit: Option<u64>,
    /// Whether to take items in descending key order, beginning at `start`.
    #[serde(deserialize_with = "null_is_false")]
    reverse: bool,
    /// Whether to take only the item whose sort key is `start`. Cannot be combined with `prefix`,
    /// `end`, `limit` or `reverse`.
    #[serde(deserialize_with = "null_is_false")]
    single_item: bool,
    /// If set, leases the queue jobs that are due instead of deleting items. The jobs become due
    /// again after this duration. Cannot be combined with a range.
    lease: Option<Seconds>,
    /// How long to wait for an item if none is available.
    wait: Option<Seconds>,
    /// The idempotency key, which makes the request safe to retry.
    id: Option<String>,
    /// Whether to cancel the take that has the same `id` and range, and put its items back. Cannot
    /// be combined with `lease` or `wait`.
    #[serde(deserialize_with = "null_is_false")]
    cancel: bool,
}

/// Parses and validates the body of a Take request.
pub fn parse_take(
    body: &[u8],
    grant: &Grant,
    partition: Partition,
) -> Result<RequestedTake, ApiError> {
    let take: RawTake = parse(body)?;
    let is_cancellable = take.id.is_some() && take.lease.is_none() && take.wait.is_none();
    if take.cancel && !is_cancellable {
        return Err(ApiError::Field {
            name: "cancel",
            rule: "needs the 'id' of a take, and takes neither 'lease' nor 'wait'",
        });
    }

    let listing = Listing {
        prefix: take.prefix,
        start: take.start,
        end: take.end,
        limit: take.limit,
        reverse: take.reverse,
    };

    let without_range = Listing {
        limit: take.limit,
        ..Listing::default()
    };
    let kind = match take.lease {
        None if take.single_item => TakeKind::Delete(single_item(&listing)?),
        None => TakeKind::Delete(listing.range_to_delete()?),
        Some(_) if take.single_item || listing != without_range => {
            return Err(ApiError::Field {
                name: "lease",
                rule: "takes the jobs that are due: send it without a range",
            });
        }
        Some(lease) => TakeKind::Lease {
            lease_ms: lease.ms_within("lease", 1..=JOB_DELAY_MS_MAX)?,
        },
    };

    let items_max = usize::try_from(listing.limit.unwrap_or(1)).ok();
    let items_max = items_max
        .filter(|items| (1..=TAKE_ITEMS_MAX).contains(items))
        .ok_or(ApiError::TakeLimit)?;
    let wait_ms = take.wait.map_or(Ok(0), |wait| {
        wait.ms_within("wait", 0..=POLL_TIMEOUT_S_MAX * 1000)
    })?;

    // The fingerprint covers all fields except `wait` and `cancel`, because a client ends its wait
    // by retrying the request without `wait`, or with `cancel`.
    let content = json!([
        listing.prefix,
        listing.start,
        listing.end,
        listing.limit,
        listing.reverse,
        take.single_item,
        take.lease.map(Seconds::ms),
    ]);
    let once = idempotency(
        take.id.as_deref(),
        grant.key(),
        partition.hash,
        &[b"Take", content.to_string().as_bytes()],
    )?;
    let wait_ms = wait_ms.min(once.map_or(u64::MAX, wait_ms_max));

    Ok(RequestedTake {
        partition,
        once,
        kind,
        items_max,
        wait: Duration::from_millis(wait_ms),
        is_cancellation: take.cancel,
    })
}
