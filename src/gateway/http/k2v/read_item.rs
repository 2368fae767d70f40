//! The ReadItem and PollItem calls, and the response format for a single item.

use super::accept::Accept;
use super::expiry::{EXPIRES_HEADER, expires_header};
use super::garage_tokens::seen_item;
use super::item_json::push_values;
use super::item_version::ItemVersion;
use super::poll::{PollRead, PollTerms, poll_timeout, wait_for_changes};
use super::service::{Admitted, CallResult, JSON, Service};
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::http::error::ApiError;
use crate::http::preconditions::{Preconditions, ReadDecision};
use crate::http::query::Query;
use crate::http::response_budget::{ResponseBudget, attach_share_if_any};
use crate::http::unsent::FetchMeter;
use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_TYPE, HeaderValue};
use actix_web::{HttpResponse, HttpResponseBuilder};
use troupe_base::ids::{ItemKey, Partition};
use troupe_causality::{Item, TokenKey, Value};
use troupe_data_plane::Replicas;
use troupe_quorum::subscription::QuorumSubscription;
use troupe_shard::Watched;

const OCTETS: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// Handles ReadItem, which responds with the item's current state.
pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    let item = RequestedItem::new(service, request)?;
    let preconditions = Preconditions::of(request.headers)?;
    CallResult::later(async move {
        let respond = |state: &Item<'_>| {
            item.count_item(state);
            item.respond_on(&preconditions, state)
        };
        let read = async |bytes_max| {
            item.count_attempt(bytes_max);
            let replicas = &item.replicas;
            replicas
                .read_item(&item.partition, &item.key, bytes_max, &respond)
                .await
        };
        let ((response, _), share) = item.memory.read(UNCOUNTED_BYTES_MAX, read).await?;
        item.charge_unsent(response.as_ref().ok());
        Ok(attach_share_if_any(response?, share))
    })
}

/// The item that a ReadItem or PollItem names, with everything needed to respond.
struct RequestedItem {
    key: ItemKey,
    partition: Partition,
    accept: Accept,
    replicas: Replicas,
    tokens: TokenKey,
    memory: ResponseBudget,
    meter: Option<Box<FetchMeter>>,
}

impl RequestedItem {
    fn new(service: &Service, request: &Admitted<'_>) -> Result<RequestedItem, ApiError> {
        let accept = Accept::of(request.headers)?;
        let (partition, sort_key) = request.item()?;
        Ok(RequestedItem {
            key: ItemKey {
                partition: partition.hash,
                sort_key,
            },
            partition,
            accept,
            replicas: service.readers(request)?,
            tokens: request.control.token_key.clone(),
            memory: service.response_budget(request),
            meter: FetchMeter::of(request.rates, request.grant.allowance_for(request.call))
                .map(Box::new),
        })
    }

    /// Counts a read with a limit of `bytes_max` before it starts, because the client may disconnect
    /// meanwhile. A limit above that of the first attempt is the size of a large item.
    fn count_attempt(&self, bytes_max: usize) {
        if let Some(meter) = &self.meter
            && bytes_max > UNCOUNTED_BYTES_MAX
        {
            meter.set(bytes_max);
        }
    }

    /// Counts the values that a read has fetched. Equal values count once, as in a response.
    fn count_item(&self, item: &Item<'_>) {
        if let Some(meter) = &self.meter {
            let values = item.values().into_iter().filter_map(Value::bytes);
            meter.set(values.map(<[u8]>::len).sum());
        }
    }

    /// Charges the caller's byte rate for the counted bytes that `response` does not contain.
    fn charge_unsent(&self, response: Option<&HttpResponse>) {
        if let Some(meter) = &self.meter {
            meter.settle(response);
        }
    }

    /// Reads the item for a poll. Returns a response with the item if `is_wanted` accepts it, and
    /// otherwise `Unchanged` with the earliest expiry time of its values.
    async fn read_if(
        &self,
        signals: &mut QuorumSubscription,
        is_wanted: impl Fn(&Item<'_>) -> bool,
    ) -> Result<PollRead, ApiError> {
        let render = |item: &Item<'_>| {
            self.count_item(item);
            let expiries = item.siblings().filter_map(|(_, value)| value.expiry());
            let next = expiries.min_by_key(|expiry| expiry.left_ms(self.replicas.time().now()));
            (
                is_wanted(item).then(|| answer(&self.key, item, self.accept, &self.tokens)),
                next,
            )
        };

        let RequestedItem {
            replicas,
            partition,
            key,
            ..
        } = self;
        let read = async |bytes_max| {
            self.count_attempt(bytes_max);
            replicas
                .poll_item(signals, partition, key, bytes_max, &is_wanted, &render)
                .await
        };
        let (((response, expiry), readers), share) =
            self.memory.read(UNCOUNTED_BYTES_MAX, read).await?;
        self.charge_unsent(response.as_ref());

        Ok(match response {
            Some(response) => PollRead::Changed(attach_share_if_any(response, share)),
            None => PollRead::Unchanged { readers, expiry },
        })
    }

    /// Builds the ReadItem response for `item`, or fails with `NoSuchKey` if the item does not
    /// exist. `preconditions` are applied only if the response would otherwise be a success.
    fn respond_on(
        &self,
        preconditions: &Preconditions,
        item: &Item<'_>,
    ) -> Result<HttpResponse, ApiError> {
        let version = || ItemVersion::of(&self.key, item, &self.tokens);
        // An item without siblings was never written, or its tombstone was collected.
        if item.sibling_count() == 0 {
            return Err(ApiError::NoSuchKey(version()));
        }
        let is_success = || !matches!(self.accept, Accept::Octets) || item.values().len() == 1;
        match preconditions.judge_read(item.etag()) {
            ReadDecision::NotModified if is_success() => {
                Ok(version().response(StatusCode::NOT_MODIFIED).finish())
            }
            ReadDecision::Failed if is_success() => Err(ApiError::PreconditionFailed(version())),
            ReadDecision::Respond | ReadDecision::NotModified | ReadDecision::Failed => {
                Ok(answer(&self.key, item, self.accept, &self.tokens))
            }
        }
    }
}

/// Returns an upper bound for the size of the item's values as a JSON list, in bytes.
fn answer_bytes(item: &Item<'_>) -> usize {
    let value = |value: &Value<'_>| {
        value
            .bytes()
            .map_or(5, |bytes| bytes.len().div_ceil(3) * 4 + 3)
    };
    item.siblings()
        .map(|(_, sibling)| value(sibling))
        .sum::<usize>()
        + 2
}

/// Builds the response for an item. As the K2V protocol specifies, the format and status depend on
/// the `Accept` header and the number of values. An item that does not exist, which only a poll can
/// return, is reported as deleted.
fn answer(key: &ItemKey, item: &Item<'_>, accept: Accept, tokens: &TokenKey) -> HttpResponse {
    let mut siblings = item.siblings();
    let first = siblings.next().map(|(_, value)| value);
    // Equal concurrent values count as one.
    let is_single = match (first, siblings.next()) {
        (_, None) => true,
        (_, Some(_)) => item.values().len() == 1,
    };

    let with_token = |status| -> HttpResponseBuilder {
        let mut response = ItemVersion::of(key, item, tokens).response(status);
        if let Some(expires) = expires_header(item) {
            response.insert_header((EXPIRES_HEADER, expires));
        }
        response
    };

    match (accept, is_single, first.and_then(Value::bytes)) {
        (Accept::Octets | Accept::Either, true, Some(bytes)) => with_token(StatusCode::OK)
            .insert_header((CONTENT_TYPE, OCTETS))
            .body(bytes.to_vec()),
        // Set `Content-Type` even without a body, because Garage's clients check it before the
        // status.
        (Accept::Octets | Accept::Either, true, None) => with_token(StatusCode::NO_CONTENT)
            .insert_header((CONTENT_TYPE, OCTETS))
            .finish(),
        (Accept::Octets, false, _) => with_token(StatusCode::CONFLICT).finish(),
        (Accept::Json, _, _) | (Accept::Either, false, _) => {
            let mut body = Vec::with_capacity(answer_bytes(item));
            match first {
                Some(_) => push_values(&mut body, item),
                None => body.extend_from_slice(b"[null]"),
            }
            with_token(StatusCode::OK)
                .insert_header((CONTENT_TYPE, JSON))
                .body(body)
        }
    }
}

/// Handles PollItem, which waits until the item differs from the state in the client's causality
/// token. The item need not exist, because the token may be newer than a restored backup.
pub(super) fn poll_item(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    let item = RequestedItem::new(service, request)?;
    let token = request.query.causality_token.as_deref().unwrap_or_default();
    let seen = seen_item(
        &request.control.token_key,
        item.key.partition,
        &item.key.sort_key,
        token,
    )?;
    let timeout = poll_timeout(timeout_s(&request.query)?);
    let terms = PollTerms::new(service, request, Watched::Item(item.key.clone()), timeout);
    CallResult::later(async move {
        let is_unseen = |item: &Item<'_>| seen.as_ref().is_none_or(|seen| seen.has_missed(item));
        wait_for_changes(terms, async |signals| {
            item.read_if(signals, is_unseen).await
        })
        .await
    })
}

/// Parses the `timeout` query parameter, in seconds. Only digits are allowed. A number that
/// overflows selects the longest timeout.
fn timeout_s(query: &Query<'_>) -> Result<Option<u64>, ApiError> {
    let Some(text) = query.timeout.as_deref() else {
        return Ok(None);
    };
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        let rule = "must be a whole number of seconds that is not negative";
        return Err(ApiError::Parameter {
            name: "timeout",
            rule,
        });
    }
    Ok(Some(text.parse().unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::k2v::item_version::TOKEN_HEADER;
    use actix_web::body::{MessageBody, to_bytes};
    use troupe_base::ids::{PartitionHash, SortKey, WriterId};
    use troupe_causality::{Context, Dot};

    fn item(values: &[Option<&'static str>]) -> Item<'static> {
        let mut item = Item::empty();
        for (time, value) in (1..).zip(values) {
            let value = value.map_or(Value::Tombstone, |text| {
                Value::Bytes(text.as_bytes().into())
            });
            item.write(
                Dot {
                    writer: WriterId(7),
                    time,
                },
                &Context::empty(),
                value,
            );
        }
        item
    }

    const OCTETS: Option<&str> = Some("application/octet-stream");

    fn key() -> ItemKey {
        ItemKey {
            partition: PartitionHash([3; 16]),
            sort_key: SortKey::new("sk").unwrap(),
        }
    }

    async fn check(
        values: &[Option<&'static str>],
        accept: Accept,
        status: u16,
        content_type: Option<&str>,
        body: &str,
    ) {
        let item = item(values);
        let tokens = TokenKey::new(&[1; 32]);
        let response = answer(&key(), &item, accept, &tokens);
        let header = |name| {
            response
                .headers()
                .get(name)
                .map(|value| value.to_str().unwrap().to_owned())
        };
        let token = tokens.seal_token(
            key().partition,
            key().sort_key.as_str(),
            &item.token_context(),
        );
        assert_eq!(header(TOKEN_HEADER), Some(token));
        assert_eq!(
            header(CONTENT_TYPE).as_deref(),
            content_type,
            "{values:?} {accept:?}"
        );
        assert_eq!(response.status().as_u16(), status, "{values:?} {accept:?}");
        let bytes = to_bytes(response.into_body().boxed()).await.unwrap();
        assert_eq!(bytes, body, "{values:?} {accept:?}");
    }

    #[actix_rt::test]
    async fn an_empty_value_is_no_deletion() {
        check(&[Some("")], Accept::Octets, 200, OCTETS, "").await;
    }

    #[actix_rt::test]
    async fn equal_concurrent_values_are_one_value() {
        check(&[Some("a"), Some("a")], Accept::Octets, 200, OCTETS, "a").await;
        check(&[None, None], Accept::Either, 204, OCTETS, "").await;
    }
}
