//! When a value expires.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Serialize, Serializer};

use crate::error::InvalidResponse;
use crate::seconds::Seconds;

/// When a value expires. An expired value reads as a tombstone. Servers store the time with
/// millisecond precision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// The value expires this long after the write, measured by the server's clock. The duration is
    /// rounded up to whole milliseconds, and is at least 1 ms.
    In(Duration),
    /// The value expires at this time, rounded up to a millisecond. A time in the past writes a
    /// value that has already expired.
    At(SystemTime),
    /// The value stays until it is replaced or deleted.
    Never,
}

impl Expiry {
    /// Returns the name and value of the query parameter that sets this expiry, or `None` for
    /// `Never`. A batch entry uses the same name and value as a JSON field.
    pub(crate) fn parameter(self) -> Option<(&'static str, Seconds)> {
        match self {
            Self::In(duration) => Some(("ttl", duration.max(Duration::from_millis(1)).into())),
            Self::At(time) => Some(("expires", time.into())),
            Self::Never => None,
        }
    }
}

/// Serializes the expiry as an object with at most one field (`ttl` or `expires`), which is
/// flattened into a batch entry.
impl Serialize for Expiry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.parameter())
    }
}

/// Generates the builder methods `expiry`, `expires_in` and `expires_at`. The argument is the path
/// of the `Option<Expiry>` field that they set.
macro_rules! expiry_methods {
    ($($field:tt)+) => {
        /// Sets when the written value expires.
        pub fn expiry(mut self, expiry: crate::Expiry) -> Self {
            self.$($field)+ = Some(expiry);
            self
        }

        /// Makes the value expire `duration` after the write. See
        /// [`Expiry::In`](crate::Expiry::In).
        pub fn expires_in(mut self, duration: std::time::Duration) -> Self {
            self.$($field)+ = Some(crate::Expiry::In(duration));
            self
        }

        /// Makes the value expire at `time`. See [`Expiry::At`](crate::Expiry::At).
        pub fn expires_at(mut self, time: std::time::SystemTime) -> Self {
            self.$($field)+ = Some(crate::Expiry::At(time));
            self
        }
    };
}
pub(crate) use expiry_methods;

/// Returns `time` in whole seconds since the Unix epoch, or 0 for a time before the epoch.
pub(crate) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// Converts the expiry times in a response to `SystemTime`s.
///
/// `values` is the number of values of the item. `seconds` must have one entry per value, or be
/// empty if no value expires. Otherwise this returns an error.
pub(crate) fn times(
    seconds: &[Option<Seconds>],
    values: usize,
) -> Result<Vec<Option<SystemTime>>, InvalidResponse> {
    if !seconds.is_empty() && seconds.len() != values {
        return Err(InvalidResponse::Expiry);
    }
    let time = |seconds: Seconds| seconds.time().ok_or(InvalidResponse::Expiry);
    seconds
        .iter()
        .map(|seconds| seconds.map(time).transpose())
        .collect()
}

/// Parses `x-troupe-expires`: Unix seconds or `never` for each value, separated by commas.
pub(crate) fn parse_header(header: &[u8]) -> Result<Vec<Option<Seconds>>, InvalidResponse> {
    let text = str::from_utf8(header).map_err(|_| InvalidResponse::Expiry)?;
    let parse = |word: &str| match word.trim() {
        "never" => Ok(None),
        seconds => Seconds::parse(seconds)
            .map(Some)
            .ok_or(InvalidResponse::Expiry),
    };
    text.split(',').map(parse).collect()
}

/// Rounds `timeout` up to whole seconds, with a minimum of 1. Poll timeouts and the lifetimes of
/// credentials are sent in whole seconds.
pub(crate) fn whole_seconds(timeout: Duration) -> u64 {
    let seconds = timeout
        .as_secs()
        .saturating_add(u64::from(timeout.subsec_nanos() > 0));
    seconds.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_rounded_up_to_whole_seconds() {
        assert_eq!(whole_seconds(Duration::ZERO), 1);
        assert_eq!(whole_seconds(Duration::from_millis(1_001)), 2);
        assert_eq!(whole_seconds(Duration::from_secs(300)), 300);
        assert_eq!(whole_seconds(Duration::MAX), u64::MAX);
    }

    #[test]
    fn the_header_lists_a_time_for_each_value() {
        assert_eq!(parse_header(b"7").unwrap(), [Seconds::parse("7")]);
        assert_eq!(
            parse_header(b"never, 7,8.25").unwrap(),
            [None, Seconds::parse("7"), Seconds::parse("8.25")]
        );
        assert!(parse_header(b"soon").is_err() && parse_header(b"").is_err());
    }

    #[test]
    fn times_that_do_not_fit_the_values_are_refused() {
        assert_eq!(times(&[], 2).unwrap(), []);
        assert!(times(&[Seconds::parse("7")], 2).is_err());
    }
}
