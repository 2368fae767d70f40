//! Take: returns the first items of a range and deletes them, or leases the jobs that are due, in
//! one step. It can wait until there are any.

use super::idempotency_key::{idempotency, wait_ms_max};
use super::item_json::push_live_values;
use super::listing::{Listing, single_item};
use super::request::{null_is_false, parse};
use super::seconds::Seconds;
use super::service::{Admitted, CallResult, Service, json_ok};
use super::transactor::Transactor;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_list, push_number, push_string};
use crate::http::limits::{POLL_TIMEOUT_S_MAX, TAKE_BYTES_PER_ITEM};
use crate::http::response_budget::attach_share_if_any;
use actix_web::HttpResponse;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::job::Stop;
use troupe_base::limits::{JOB_DELAY_MS_MAX, PAGE_BYTES_MAX, TAKE_ITEMS_MAX};
use troupe_quorum::ReadError;
use troupe_quorum::message::transaction::{
    Idempotency, JobKey, OperationResult, TakeKind, TakeQuery, Transaction, TransactionBody,
};
use troupe_shard::PollError;

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    request.grant.require_read()?;
    // The holder of the URL could otherwise empty the whole partition.
    if request.is_body_open {
        return Err(ApiError::Transaction {
            rule: "be signed: presign the URL with the hash of its body",
        });
    }
    let take = parse_take(request.body, &request.grant, request.partition()?)?;
    if let TakeKind::Lease { .. } = take.kind {
        service.replicas.time().now().latest?;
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

/// A take, validated.
#[derive(Debug)]
pub struct RequestedTake {
    partition: Partition,
    once: Option<Idempotency>,
    kind: TakeKind,
    items_max: usize,
    wait: Duration,
}

impl RequestedTake {
    /// A wait ends with one more attempt. It records the empty answer, so that no other copy of the
    /// request takes an item afterwards, or it finds what such a copy has taken.
    async fn run(self, transactor: Transactor, stopping: Stop) -> Result<HttpResponse, ApiError> {
        let mut deadline = std::pin::pin!(tokio::time::sleep(transactor.grant.shorten(self.wait)));
        let mut waiter = (!self.wait.is_zero())
            .then(|| transactor.replicas.take_waiter(&self.partition, &self.kind));

        loop {
            // On the heap, so that a take is small while it waits.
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

    /// `{"items":[{"sk":…,"v":[…]},…]}`. A leased job also has `"name"` and `"attempts"`.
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

/// A range to take items from. Unknown fields are refused: a misspelt bound would delete items
/// outside the intended range.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawTake {
    /// Only sort keys that begin with it.
    prefix: Option<String>,
    /// The first sort key, inclusive. It must begin with `prefix`.
    start: Option<String>,
    /// The last sort key, exclusive.
    end: Option<String>,
    /// The maximum number of items: 1 unless given.
    limit: Option<u64>,
    /// Whether keys descend from `start`.
    #[serde(deserialize_with = "null_is_false")]
    reverse: bool,
    /// Only the item `start`. It forbids the other bounds and `limit`.
    #[serde(deserialize_with = "null_is_false")]
    single_item: bool,
    /// Takes jobs that are due, which come back after this time. It forbids a range.
    lease: Option<Seconds>,
    /// How long to wait if there is no item.
    wait: Option<Seconds>,
    /// Makes a repetition safe.
    id: Option<String>,
}

/// Reads and validates the whole body.
pub fn parse_take(
    body: &[u8],
    grant: &Grant,
    partition: Partition,
) -> Result<RequestedTake, ApiError> {
    let take: RawTake = parse(body)?;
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

    // All fields but `wait`: a client ends its wait by repeating the take without one.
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
    })
}
