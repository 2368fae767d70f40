//! Take: returns the first items of a range and deletes them in one step. The memory for the response is reserved first,
//! because the response is the only copy of what was deleted.

use super::listing::{Listing, single_item};
use super::request::{null_is_false, parse};
use super::service::{Admitted, JSON, Outcome, Service};
use crate::http::error::ApiError;
use crate::http::json::{push_base64, push_optional_number, push_string};
use crate::http::limits::TAKE_BYTES_PER_ITEM;
use crate::http::response_budget::settle;
use actix_web::HttpResponse;
use actix_web::http::header::CONTENT_TYPE;
use serde::Deserialize;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::limits::{PAGE_BYTES_MAX, TAKE_ITEMS_MAX};
use troupe_causality::{Expiry, Item, Value};
use troupe_replication::ReadError;
use troupe_replication::take::{TakeQuery, Taken};

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    request.grant.require_read()?;
    let mut query = parse_take(request.body, request.partition()?)?;
    let (replicas, control) = (service.replicas.clone(), service.control.clone());
    let (memory, grant) = (service.response_budget(request), request.grant.clone());
    Outcome::later(async move {
        loop {
            let share = memory.item(query.bytes_max).await?;
            grant.check(&control)?;
            match replicas.take(&query).await {
                Ok(Taken::Items(items)) => {
                    let response =
                        HttpResponse::Ok().insert_header((CONTENT_TYPE, JSON)).body(answer(&items));
                    return Ok(settle(response, share));
                }
                Ok(Taken::TooLarge(bytes)) if bytes > query.bytes_max => query.bytes_max = bytes,
                Ok(Taken::TooLarge(bytes)) => return Err(ReadError::TooLarge(bytes).into()),
                Err(error) if error.is_certainly_not_stored() => return Err(error.into()),
                Err(error) => return Err(ApiError::TakeUnknown(error)),
            }
        }
    })
}

/// A range to take items from. Unknown fields are refused: a misspelt bound would delete items outside the intended range.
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
    /// Only the item `start`. It forbids the other fields.
    #[serde(deserialize_with = "null_is_false")]
    single_item: bool,
}

/// Reads and validates the whole body.
pub fn parse_take(body: &[u8], partition: Partition) -> Result<TakeQuery, ApiError> {
    let take: RawTake = parse(body)?;
    let listing = Listing {
        prefix: take.prefix,
        start: take.start,
        end: take.end,
        limit: take.limit,
        reverse: take.reverse,
    };
    let range = if take.single_item { single_item(&listing)? } else { listing.range_to_delete()? };
    let items_max = usize::try_from(listing.limit.unwrap_or(1)).ok();
    let items_max =
        items_max.filter(|items| (1..=TAKE_ITEMS_MAX).contains(items)).ok_or(ApiError::TakeLimit)?;
    Ok(TakeQuery {
        partition,
        range,
        items_max,
        bytes_max: (items_max * TAKE_BYTES_PER_ITEM).min(PAGE_BYTES_MAX),
    })
}

/// `{"items":[{"sk":…,"v":[…]},…]}`, without tombstones. An item of which a value expires also has `"expires"`.
fn answer(items: &[(SortKey, Item<'_>)]) -> Vec<u8> {
    let mut out = br#"{"items":"#.to_vec();
    push_list(&mut out, items, |out, (sort_key, item)| {
        let values: Vec<&Value<'_>> =
            item.values().into_iter().filter(|value| value.bytes().is_some()).collect();
        out.extend_from_slice(br#"{"sk":"#);
        push_string(out, sort_key.as_str());
        out.extend_from_slice(br#","v":"#);
        push_list(out, &values, |out, value| push_base64(out, value.bytes().unwrap_or_default()));
        if values.iter().any(|value| value.expiry().is_some()) {
            out.extend_from_slice(br#","expires":"#);
            push_list(out, &values, |out, value| {
                push_optional_number(out, value.expiry().map(Expiry::unix_ms));
            });
        }
        out.push(b'}');
    });
    out.push(b'}');
    out
}

fn push_list<T>(out: &mut Vec<u8>, elements: &[T], push: impl Fn(&mut Vec<u8>, &T)) {
    out.push(b'[');
    for (at, element) in elements.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        push(out, element);
    }
    out.push(b']');
}
