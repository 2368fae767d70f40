//! When a value expires.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Serialize, Serializer};

use crate::error::InvalidResponse;
use crate::seconds::Seconds;

/// The end of a value. From then on it reads as a tombstone. Servers count milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// This long after the write, by the server's clock. Rounded up to milliseconds, at least one.
    In(Duration),
    /// At this time, rounded up to a millisecond. A time in the past writes a value that has
    /// already expired.
    At(SystemTime),
    /// The value stays until it is replaced or deleted.
    Never,
}

impl Expiry {
    /// The name and the value of the query parameter, which are also those of the field in a batch.
    pub(crate) fn parameter(self) -> Option<(&'static str, Seconds)> {
        match self {
            Self::In(duration) => Some(("ttl", duration.max(Duration::from_millis(1)).into())),
            Self::At(time) => Some(("expires", time.into())),
            Self::Never => None,
        }
    }
}

/// An object of at most one field, to be flattened into an entry of a batch.
impl Serialize for Expiry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.parameter())
    }
}

/// The methods that set an `Option<Expiry>` at the given path of fields.
macro_rules! expiry_methods {
    ($($field:tt)+) => {
        /// When the value expires.
        pub fn expiry(mut self, expiry: crate::Expiry) -> Self {
            self.$($field)+ = Some(expiry);
            self
        }

        /// The value expires this long after the write: see [`Expiry::In`](crate::Expiry::In).
        pub fn expires_in(mut self, duration: std::time::Duration) -> Self {
            self.$($field)+ = Some(crate::Expiry::In(duration));
            self
        }

        /// The value expires at this time: see [`Expiry::At`](crate::Expiry::At).
        pub fn expires_at(mut self, time: std::time::SystemTime) -> Self {
            self.$($field)+ = Some(crate::Expiry::At(time));
            self
        }
    };
}
pub(crate) use expiry_methods;

/// Whole seconds since 1970; 0 for an earlier time.
pub(crate) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

/// The times of expiry of `values` values. `seconds` is empty if none of them expires.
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

/// A duration in the whole seconds that polls and credentials count, rounded up, at least one.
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
