//! The representation of times and durations in the protocol.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A duration, or a time since the Unix epoch, in seconds with millisecond precision.
///
/// Finer fractions are rounded up. In text and in JSON, a whole number of seconds is written
/// without a fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seconds {
    millis: u64,
}

impl Seconds {
    /// Parses digits with an optional fraction, such as `90` or `0.25`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let is_digits =
            |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_digits(whole) || !is_digits(fraction) {
            return None;
        }
        let millis: u64 = format!("{whole}{fraction:0<3.3}").parse().ok()?;
        let is_finer = fraction.bytes().skip(3).any(|digit| digit != b'0');
        Some(Self {
            millis: millis.checked_add(is_finer.into())?,
        })
    }

    /// Returns the value in milliseconds.
    #[must_use]
    pub fn millis(self) -> u64 {
        self.millis
    }

    /// Returns the value as a `Duration`.
    #[must_use]
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.millis)
    }

    /// Interprets the value as a time since the Unix epoch. Returns `None` if the time is out of
    /// range for `SystemTime`.
    #[must_use]
    pub fn time(self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(self.duration())
    }
}

impl From<Duration> for Seconds {
    fn from(duration: Duration) -> Self {
        Self {
            millis: duration
                .as_nanos()
                .div_ceil(1_000_000)
                .try_into()
                .unwrap_or(u64::MAX),
        }
    }
}

/// A time before 1970 becomes 0.
impl From<SystemTime> for Seconds {
    fn from(time: SystemTime) -> Self {
        time.duration_since(UNIX_EPOCH).unwrap_or_default().into()
    }
}

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.millis / 1_000, self.millis % 1_000) {
            (whole, 0) => write!(f, "{whole}"),
            (whole, fraction) => write!(f, "{whole}.{fraction:03}"),
        }
    }
}

/// Serializes whole seconds as an integer, and other values as an `f64`. An `f64` preserves 15
/// decimal digits, which is enough for millisecond precision over 30,000 years.
impl Serialize for Seconds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.millis % 1_000 {
            0 => serializer.serialize_u64(self.millis / 1_000),
            _ => serializer.serialize_f64(self.millis as f64 / 1_000.0),
        }
    }
}

/// Deserializes a number by parsing its shortest decimal representation. Multiplying the `f64` by
/// 1,000 instead would round some times up by a millisecond.
impl<'de> Deserialize<'de> for Seconds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&f64::deserialize(deserializer)?.to_string())
            .ok_or_else(|| serde::de::Error::custom("a number of seconds is negative or too large"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn finer_fractions_round_up_and_other_notations_are_refused() {
        let millis = |text| Seconds::parse(text).map(|seconds| seconds.millis);
        assert_eq!(
            ["7", "0.25", "0.0001", "1.0010"].map(millis),
            [7_000, 250, 1, 1_001].map(Some)
        );
        assert_eq!(
            [
                "",
                ".5",
                "5.",
                "-1",
                "+1",
                "1e3",
                "1.é",
                "99999999999999999"
            ]
            .map(millis),
            [None; 8]
        );
        assert_eq!(Seconds::from(Duration::from_nanos(1)).millis, 1);
    }

    proptest! {
        #[test]
        fn every_millisecond_survives_text_and_json(millis in 0..1_000_000_000_000_000_u64) {
            let seconds = Seconds { millis };
            prop_assert_eq!(Seconds::parse(&seconds.to_string()), Some(seconds));
            let json = serde_json::to_string(&seconds).unwrap();
            prop_assert_eq!(serde_json::from_str::<Seconds>(&json).unwrap(), seconds);
        }
    }
}
