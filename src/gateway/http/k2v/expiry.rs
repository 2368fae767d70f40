//! Parses the expiry parameters of writes, and formats expiry times in responses.

use super::seconds::Seconds;
use crate::http::error::ApiError;
use crate::http::query::Query;
use actix_web::http::header::{HeaderName, HeaderValue};
use troupe_base::cluster_time::ClusterTime;
use troupe_causality::{Expiry, Item, Value};

/// The response header that lists the expiry time of each of an item's values.
pub(crate) const EXPIRES_HEADER: HeaderName = HeaderName::from_static("x-troupe-expires");

const TTL_RULE: &str =
    "must be a number of seconds above 0, such as 60 or 0.25, that ends before the year 10000";
const EXPIRES_RULE: &str =
    "must be a number of seconds since 1970 (not milliseconds), before the year 10000";

/// Computes a value's expiry time from the request's `ttl` or `expires` field. Returns `None` if
/// neither is given, and an error if both are. `now` is called only for a `ttl`.
pub fn requested_expiry(
    ttl: Option<Seconds>,
    expires: Option<Seconds>,
    now: impl FnOnce() -> ClusterTime,
) -> Result<Option<Expiry>, ApiError> {
    let (expiry, name, rule) = match (ttl.map(Seconds::ms), expires.map(Seconds::ms)) {
        (None, None) => return Ok(None),
        (Some(ttl), None) => {
            let now = now();
            // A TTL cannot be converted to an expiry time while the cluster time is unknown.
            now.latest?;
            (Expiry::after(now, ttl).filter(|_| ttl > 0), "ttl", TTL_RULE)
        }
        (None, Some(expires)) => (Expiry::at_ms(expires), "expires", EXPIRES_RULE),
        (Some(_), Some(_)) => (
            None,
            "ttl",
            "cannot be combined with 'expires': send one of them",
        ),
    };
    expiry.map(Some).ok_or(ApiError::Field { name, rule })
}

/// Parses the `ttl` and `expires` parameters of a query string, and computes the expiry time with
/// [`requested_expiry`].
pub(super) fn expiry_of_query(
    query: &Query<'_>,
    now: impl FnOnce() -> ClusterTime,
) -> Result<Option<Expiry>, ApiError> {
    let seconds = |text: Option<&str>, name, rule| {
        text.map(|text| Seconds::parse(text).ok_or(ApiError::Parameter { name, rule }))
            .transpose()
    };
    let ttl = seconds(query.ttl.as_deref(), "ttl", TTL_RULE)?;
    requested_expiry(
        ttl,
        seconds(query.expires.as_deref(), "expires", EXPIRES_RULE)?,
        now,
    )
}

/// The value of [`EXPIRES_HEADER`]; `None` if no value of the item expires.
pub(super) fn expires_header(item: &Item<'_>) -> Option<HeaderValue> {
    item.next_expiry()?;
    HeaderValue::try_from(listed(item.values(), "never")?).ok()
}

/// Appends `,"expires":1798761600.123` if there is an expiry.
pub(super) fn push_expiry(out: &mut Vec<u8>, expiry: Option<Expiry>) {
    if let Some(expiry) = expiry {
        out.extend_from_slice(
            format!(r#","expires":{}"#, Seconds::from_ms(expiry.unix_ms())).as_bytes(),
        );
    }
}

/// Appends `,"<name>":[1798761600,null,…]` if one of the values expires.
pub(super) fn push_expiries<'v>(
    out: &mut Vec<u8>,
    name: &str,
    values: impl IntoIterator<Item = &'v Value<'v>>,
) {
    if let Some(list) = listed(values, "null") {
        out.extend_from_slice(format!(r#","{name}":[{list}]"#).as_bytes());
    }
}

/// Formats the expiry times of `values` as a comma-separated list, with the text `never` for a
/// value that does not expire. Returns `None` if no value expires.
fn listed<'v>(values: impl IntoIterator<Item = &'v Value<'v>>, never: &str) -> Option<String> {
    let expiries: Vec<Option<Expiry>> = values.into_iter().map(Value::expiry).collect();
    let text = |expiry: &Option<Expiry>| {
        expiry.map_or_else(
            || never.to_owned(),
            |at| Seconds::from_ms(at.unix_ms()).to_string(),
        )
    };
    expiries
        .iter()
        .any(Option::is_some)
        .then(|| expiries.iter().map(text).collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::clock::WallMs;
    use troupe_base::ids::WriterId;
    use troupe_causality::{Context, Dot};

    fn asked(query: &str) -> Result<Option<u64>, String> {
        let expiry = expiry_of_query(&Query::parse(query).unwrap(), || WallMs(100_500).into());
        expiry
            .map(|expiry| expiry.map(Expiry::unix_ms))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_write_names_a_time_to_live_or_a_moment() {
        assert_eq!(asked(""), Ok(None));
        assert_eq!(asked("ttl=10"), Ok(Some(110_500)));
        assert_eq!(asked("ttl=0.25"), Ok(Some(100_750)));
        assert_eq!(asked("expires=0"), Ok(Some(0)));
        for query in [
            "ttl=0",
            "ttl=",
            "ttl=-1",
            "ttl=%2B1",
            "ttl=0.000",
            "ttl=18446744073709551615",
            "ttl=1&expires=1",
        ] {
            assert!(asked(query).unwrap_err().contains("'ttl'"), "{query}");
        }
        assert!(
            asked("expires=1798761600000")
                .unwrap_err()
                .contains("not milliseconds")
        );
    }

    #[test]
    fn expiries_are_listed_beside_the_distinct_values() {
        let header = |values: &[(&'static str, Option<u64>)]| {
            let mut item = Item::empty();
            for (time, (text, at)) in (1..).zip(values) {
                let value = Value::until(text.as_bytes().into(), at.and_then(Expiry::at_ms));
                item.write(
                    Dot {
                        writer: WriterId(7),
                        time,
                    },
                    &Context::empty(),
                    value,
                );
            }
            expires_header(&item).map(|header| header.to_str().unwrap().to_owned())
        };
        assert_eq!(header(&[("a", None)]), None);
        assert_eq!(
            header(&[("a", Some(7)), ("b", None), ("a", Some(9025))]).as_deref(),
            Some("9.025,never")
        );
        assert_eq!(header(&[("a", Some(7)), ("a", None)]), None);
    }
}
