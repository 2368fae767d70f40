//! Refuses conditional headers, which this store does not honour. A client that sent `If-None-Match: *` would take a
//! 204 as proof that it had created the item.

use super::error::ApiError;
use super::route::{Access, Call};
use actix_web::http::header::{
    CONTENT_ENCODING, CONTENT_RANGE, HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
};

/// The conditional headers of writes.
const OF_WRITES: [HeaderName; 4] = [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, CONTENT_RANGE];

/// The conditional headers of reads that are refused. The others only avoid a transfer, so a full response is correct,
/// too.
const OF_READS: [HeaderName; 2] = [IF_MATCH, IF_UNMODIFIED_SINCE];

pub(super) fn check(call: Call, headers: &HeaderMap) -> Result<(), ApiError> {
    let refused = match call.access() {
        Access::Write => &OF_WRITES[..],
        Access::Read => &OF_READS[..],
    };
    if let Some(name) = refused.iter().find(|name| headers.contains_key(*name)) {
        return Err(ApiError::Condition { name: name.clone() });
    }
    let is_plain = |value: &str| value.is_empty() || value.eq_ignore_ascii_case("identity");
    let are_plain = headers.get_all(CONTENT_ENCODING).all(|encoding| encoding.to_str().is_ok_and(is_plain));
    if are_plain { Ok(()) } else { Err(ApiError::ContentEncoding) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::http::header::HeaderValue;

    #[test]
    fn what_is_promised_in_vain_is_refused_and_what_costs_nothing_is_not() {
        let refuses = |call, name: &HeaderName, value: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(name.clone(), HeaderValue::from_static(value));
            check(call, &headers).is_err()
        };
        assert!(refuses(Call::InsertItem, &IF_NONE_MATCH, "*"));
        assert!(refuses(Call::DeleteItem, &IF_MATCH, "\"x\""));
        assert!(refuses(Call::InsertBatch, &IF_MATCH, "*"));
        assert!(refuses(Call::ReadItem, &IF_MATCH, "*"));
        assert!(!refuses(Call::ReadItem, &IF_NONE_MATCH, "\"x\""));
        assert!(refuses(Call::InsertItem, &CONTENT_ENCODING, "gzip"));
        assert!(!refuses(Call::InsertItem, &CONTENT_ENCODING, "identity"));
    }
}
