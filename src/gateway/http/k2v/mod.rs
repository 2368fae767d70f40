//! The handlers of the K2V API calls, and their shared code.
//!
//! Every call has the same three steps: validate the whole request, send it to `Replicas`, and
//! write the response. The parsers of the first step are public, pure functions.

pub(crate) mod accept;
mod attached;
mod delete_batch;
pub(super) mod expiry;
mod garage_tokens;
mod hang_up;
mod idempotency_key;
mod insert_batch;
mod item_json;
pub(super) mod item_version;
pub(crate) mod listing;
mod ordered_deletion;
mod pages;
pub(super) mod pipeline;
mod poll;
mod poll_range;
mod quotas;
mod read_batch;
mod read_index;
mod read_item;
mod receipt_counts;
mod request;
mod reservation;
mod revoke;
pub mod rules;
mod seconds;
mod service;
mod stamp;
mod take;
#[cfg(test)]
pub(super) mod tests;
mod transact;
mod transactor;
mod watch;

pub use accept::Accept;
pub use delete_batch::{delete_batch_answer, parse_delete_batch};
pub use expiry::requested_expiry;
pub use insert_batch::{InsertBatch, parse_insert_batch};
pub use listing::Listing;
pub use pipeline::{PipelineEntry, parse_pipeline};
pub use poll_range::parse_poll_range;
pub use read_batch::parse_read_batch;
pub use read_index::parse_read_index;
pub use receipt_counts::without_receipts;
pub use reservation::bytes_to_reserve;
pub use revoke::parse_revoke;
pub use seconds::Seconds;
pub(crate) use service::{Admitted, CallResult, Service, unbuffered_ok};
pub use take::parse_take;
pub use transact::{parse_transact, transact_answer};
pub use transactor::{set_if, transaction_of, with_failed_items};
pub use watch::{BucketEventIds, ListEventIds, WatchQuery};

use super::error::ApiError;
use super::preconditions::Preconditions;
use crate::call::Call;
use expiry::expiry_of_query;
use std::borrow::Cow;
use troupe_causality::Value;

/// Dispatches a request to the handler of its call, and returns the response or a future for it.
/// The futures of handlers that parse a body are boxed, to keep this function's future small for
/// the other calls.
pub(crate) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    rules::check_layout(request.control)?;
    match request.call {
        Call::ReadItem => read_item::serve(service, request),
        Call::PollItem => read_item::poll_item(service, request),
        Call::InsertItem => insert(service, request),
        Call::DeleteItem => delete(service, request),
        Call::ReadIndex => read_index::serve(service, request),
        Call::InsertBatch => {
            let call = Box::pin(insert_batch::serve(service, request));
            Box::pin(stamp::serve(service, request, call)).await
        }
        Call::ReadBatch => Box::pin(read_batch::serve(service, request)).await,
        Call::DeleteBatch => Box::pin(delete_batch::serve(service, request)).await,
        Call::Revoke => revoke::serve(service, request),
        Call::Take => take::serve(service, request),
        Call::Transact => {
            let call = Box::pin(transact::serve(service, request));
            Box::pin(stamp::serve(service, request, call)).await
        }
        Call::Watch => Box::pin(watch::serve(service, request)).await,
        Call::PollRange => Box::pin(poll_range::serve(service, request)).await,
        Call::Pipeline => unreachable!("the gateway admits its entries instead"),
    }
}

/// Handles InsertItem, which writes the request body as a new value. The value replaces the values
/// that the causality token covers or, in a conditional write, all values that the condition was
/// checked against.
pub(super) fn insert(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    let condition = Preconditions::of(request.headers)?.into_condition()?;
    let expiry = expiry_of_query(&request.query, || service.replicas.time().now())?;
    service.write_item(
        request,
        condition,
        Value::until(Cow::Owned(request.body.to_vec()), expiry),
    )
}

/// Handles DeleteItem, which writes a tombstone. The tombstone replaces the values that the
/// causality token covers or, in a conditional write, all values that the condition was checked
/// against. The request must have a token or a condition.
pub(super) fn delete(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    let condition = Preconditions::of(request.headers)?.into_condition()?;
    if condition.is_none() && request.token()?.is_none() {
        return Err(ApiError::Header {
            name: "x-garage-causality-token",
            rule: "is missing: read the item, and delete it with the causality token that comes with it",
        });
    }
    service.write_item(request, condition, Value::Tombstone)
}

/// The OpenAPI description of the K2V API, as JSON. Nodes serve it on the admin port.
///
/// It is written by hand. The tests of this module compare it with the routes, parsers, errors and
/// limits, and `tests/openapi` compares it with a node's responses.
pub const OPENAPI_DOCUMENT: &str = include_str!("../../../../docs/k2v-openapi.json");
