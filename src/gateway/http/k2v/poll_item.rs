//! PollItem: the item, as soon as it differs from what the client has seen.

use super::garage_tokens::seen_item;
use super::poll::{PollTerms, poll_timeout, wait_for_changes};
use super::read_item::RequestedItem;
use super::service::{Admitted, Outcome, Service};
use crate::http::error::ApiError;
use crate::http::query::Query;
use troupe_causality::Item;
use troupe_shard::Watched;

/// The item need not exist: the token may be newer than a restored backup.
pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let item = RequestedItem::new(service, request)?;
    let token = request.query.causality_token.as_deref().unwrap_or_default();
    let seen = seen_item(&request.control.token_key, item.key.partition, &item.key.sort_key, token)?;
    let timeout = poll_timeout(timeout_s(&request.query)?);
    let terms = PollTerms::new(service, request, Watched::Item(item.key.clone()), timeout);
    Outcome::later(async move {
        let is_unseen = |item: &Item<'_>| seen.as_ref().is_none_or(|seen| seen.has_missed(item));
        wait_for_changes(terms, async || item.read_if(is_unseen).await).await
    })
}

/// Digits only. A number that overflows means the longest timeout.
fn timeout_s(query: &Query<'_>) -> Result<Option<u64>, ApiError> {
    let Some(text) = query.timeout.as_deref() else { return Ok(None) };
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        let rule = "must be a whole number of seconds that is not negative";
        return Err(ApiError::Parameter { name: "timeout", rule });
    }
    Ok(Some(text.parse().unwrap_or(u64::MAX)))
}
