//! Fractional seconds, the unit of durations and times in requests and responses.

use crate::http::error::ApiError;
use serde::de::{Error, IntoDeserializer, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::ops::RangeInclusive;

/// A duration or a Unix time, written in seconds and stored in milliseconds. Parsing rounds up to a
/// whole millisecond, so that nothing expires early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seconds {
    ms: u64,
}

impl Seconds {
    /// Converts from milliseconds.
    pub fn from_ms(ms: u64) -> Seconds {
        Seconds { ms }
    }

    pub(super) fn ms(self) -> u64 {
        self.ms
    }

    /// Returns the value in milliseconds. If it is outside `bounds`, returns an error that names
    /// the request field `name`.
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

    /// Parses decimal seconds with an optional fraction, or returns `None` for any other text. A
    /// number that is too large saturates, so it fails every later limit check.
    pub(super) fn parse(text: &str) -> Option<Seconds> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let is_digits =
            |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) {
            return None;
        }

        // The digits of the whole seconds, followed by exactly three fraction digits, are the
        // milliseconds.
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
        // Parse the float's decimal form, which matches what the client wrote for up to 15 digits.
        // Multiplying by 1,000 and rounding up would turn 2.007 s into 2,008 ms.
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

/// Implemented by hand, because an untagged enum would first buffer the field's content, using many
/// times its size in memory.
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
    use troupe_base::limits::EXPIRY_UNIX_MS_MAX;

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
