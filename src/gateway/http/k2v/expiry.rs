//! How a write asks for an expiry, and how a read shows it.

use crate::http::error::ApiError;
use crate::http::query::Query;
use actix_web::http::header::{HeaderName, HeaderValue};
use serde::de::{Error, IntoDeserializer, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::ops::RangeInclusive;
use troupe_base::cluster_time::ClusterTime;
use troupe_causality::{Expiry, Item, Value};

/// The expiries of an item's values.
pub(crate) const EXPIRES_HEADER: HeaderName = HeaderName::from_static("x-troupe-expires");

const TTL_RULE: &str =
    "must be a number of seconds above 0, such as 60 or 0.25, that ends before the year 10000";
const EXPIRES_RULE: &str =
    "must be a number of seconds since 1970 (not milliseconds), before the year 10000";

/// The expiry that `ttl` or `expires` asks for. `now` is called only for a `ttl`.
pub fn requested_expiry(
    ttl: Option<Seconds>,
    expires: Option<Seconds>,
    now: impl FnOnce() -> ClusterTime,
) -> Result<Option<Expiry>, ApiError> {
    let (expiry, name, rule) = match (ttl.map(Seconds::ms), expires.map(Seconds::ms)) {
        (None, None) => return Ok(None),
        (Some(ttl), None) => {
            let now = now();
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

/// [`requested_expiry`] for the parameters of a query string.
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

/// The expiries of the values in their order, separated by commas; `None` if there is none.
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

/// A duration, or a time since 1970. A fraction of a millisecond is rounded up, so that nothing
/// ends early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seconds {
    ms: u64,
}

impl Seconds {
    /// So many milliseconds.
    pub fn from_ms(ms: u64) -> Seconds {
        Seconds { ms }
    }

    pub(super) fn ms(self) -> u64 {
        self.ms
    }

    /// The milliseconds of the field `name`, unless they are out of bounds.
    pub(super) fn ms_within(
        self,
        name: &'static str,
        bounds: RangeInclusive<u64>,
    ) -> Result<u64, ApiError> {
        if bounds.contains(&self.ms) {
            return Ok(self.ms);
        }
        let [min, max] = [bounds.start(), bounds.end()].map(|ms| Seconds::from_ms(*ms).to_string());
        Err(ApiError::Duration { name, min, max })
    }

    /// Reads digits with an optional fraction. A number that is too large saturates, and so exceeds
    /// every limit.
    pub(super) fn parse(text: &str) -> Option<Seconds> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let is_digits =
            |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) {
            return None;
        }
        let digits = whole.bytes().chain(fraction.bytes().chain(*b"00").take(3));
        let ms = digits.fold(0_u64, |ms, digit| {
            ms.saturating_mul(10)
                .saturating_add(u64::from(digit - b'0'))
        });
        let has_rest = fraction.bytes().skip(3).any(|digit| digit != b'0');
        Some(Seconds {
            ms: ms.saturating_add(u64::from(has_rest)),
        })
    }
}

impl<'de> Deserialize<'de> for Seconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Seconds, D::Error> {
        // A float prints as the client wrote it, up to 15 digits. Multiplying it would turn 2.007 s
        // into 2,008 ms.
        Seconds::parse(&f64::deserialize(deserializer)?.to_string())
            .ok_or_else(|| Error::custom("a number of seconds may not be negative"))
    }
}

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.ms / 1000, self.ms % 1000) {
            (whole, 0) => write!(f, "{whole}"),
            (whole, ms) => write!(f, "{whole}.{ms:03}"),
        }
    }
}

/// A time since 1970, or `None` for the text `"never"`.
#[derive(Clone, Copy)]
pub(super) struct SecondsOrNever(pub(super) Option<Seconds>);

// An untagged enum would first copy whatever the field holds, at many times its length.
impl<'de> Deserialize<'de> for SecondsOrNever {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SecondsOrNever, D::Error> {
        deserializer
            .deserialize_any(SecondsOrNeverVisitor)
            .map(SecondsOrNever)
    }
}

struct SecondsOrNeverVisitor;

impl Visitor<'_> for SecondsOrNeverVisitor {
    type Value = Option<Seconds>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("seconds since 1970, or \"never\"")
    }

    fn visit_u64<E: Error>(self, seconds: u64) -> Result<Self::Value, E> {
        Seconds::deserialize(seconds.into_deserializer()).map(Some)
    }

    fn visit_f64<E: Error>(self, seconds: f64) -> Result<Self::Value, E> {
        Seconds::deserialize(seconds.into_deserializer()).map(Some)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        if text == "never" {
            Ok(None)
        } else {
            Err(E::invalid_value(Unexpected::Other("another text"), &self))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use troupe_base::clock::WallMs;
    use troupe_base::ids::WriterId;
    use troupe_base::limits::EXPIRY_UNIX_MS_MAX;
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

    #[test]
    fn only_a_fraction_of_a_millisecond_is_rounded_up() {
        for (json, ms) in [
            ("2", 2000),
            ("0.25", 250),
            ("2.007", 2007),
            ("1.0001", 1001),
            ("1e-9", 1),
            ("1e30", u64::MAX),
        ] {
            assert_eq!(
                serde_json::from_str::<Seconds>(json).unwrap().ms(),
                ms,
                "{json}"
            );
        }
        for text in ["", ".", "1.", ".5", "-1", "+1", "1e3", "1.2.3", "NaN"] {
            assert_eq!(Seconds::parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_time_that_was_shown_is_read_back_exactly(ms in 0..=EXPIRY_UNIX_MS_MAX) {
            let text = Seconds::from_ms(ms).to_string();
            prop_assert_eq!(Seconds::parse(&text), Some(Seconds::from_ms(ms)));
            prop_assert_eq!(serde_json::from_str::<Seconds>(&text).unwrap().ms(), ms);
        }
    }
}
