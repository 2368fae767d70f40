//! The format of an item in a backup. A record contains only the values that a client would read,
//! and no causality metadata (dots), so it can be restored into any cluster.
//!
//! ```text
//! record  partition key ‖ sort key ‖ count ‖ value…           postcard; a deleted item has no value
//! value   0 (a deletion beside other values) | 1 ‖ length ‖ bytes ‖ (0 | 1 ‖ Unix millisecond of expiry)
//! ```

use crate::limits::{CLOCK_SKEW_MAX, ITEM_BYTES_FIXED};
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};
use std::fmt;
use std::time::Duration;
use troupe_base::clock::wall_now;
use troupe_base::ids::{PartitionKey, SortKey};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) partition: PartitionKey,
    pub(crate) sort_key: SortKey,
    /// The item's concurrent values, sorted and without duplicates. `None` is a deletion that is
    /// concurrent with other values. Empty if the item is deleted.
    pub(crate) values: Vec<Option<RecordValue>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RecordValue {
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
    pub(crate) expires_ms: Option<u64>,
}

impl Record {
    pub(crate) fn key(&self) -> (&PartitionKey, &SortKey) {
        (&self.partition, &self.sort_key)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.values.iter().all(Option::is_none)
    }

    /// Returns the approximate size of the record in memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let values: usize = self
            .values
            .iter()
            .flatten()
            .map(|value| value.bytes.len() + size_of_val(value))
            .sum();
        ITEM_BYTES_FIXED + self.partition.as_str().len() + self.sort_key.as_str().len() + values
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("sequences know their lengths, and a vector grows")
}

/// Decodes a postcard-encoded `T`. Returns `None` if `bytes` are invalid or have trailing data.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::take_from_bytes(bytes)
        .ok()
        .and_then(|(value, rest)| rest.is_empty().then_some(value))
}

/// A wall-clock time in milliseconds since the Unix epoch. It is displayed in RFC 3339 format with
/// millisecond precision, so that a printed backup time selects exactly that backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackupTime(pub u64);

impl BackupTime {
    /// Returns the current time according to the local machine's clock.
    pub fn now() -> BackupTime {
        BackupTime(wall_now().0)
    }

    /// Returns the time that has passed from `earlier` to `self`, or zero if `earlier` is the later
    /// time.
    pub fn since(self, earlier: BackupTime) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns how long before `now` this time was, or zero if it is slightly later than `now`.
    /// Returns `None` if it is more than five minutes later, which means that one of the two clocks
    /// was wrong.
    pub fn age_at(self, now: BackupTime) -> Option<Duration> {
        (self.since(now) <= CLOCK_SKEW_MAX).then(|| now.since(self))
    }

    /// Returns this time minus `duration`, saturating at the Unix epoch.
    #[must_use]
    pub fn minus(self, duration: Duration) -> BackupTime {
        BackupTime(
            self.0
                .saturating_sub(duration.as_millis().try_into().unwrap_or(u64::MAX)),
        )
    }

    pub(crate) fn plus(self, duration: Duration) -> BackupTime {
        BackupTime(
            self.0
                .saturating_add(duration.as_millis().try_into().unwrap_or(u64::MAX)),
        )
    }

    /// Returns the UTC day of this time, as the number of days since the Unix epoch.
    pub(crate) fn day(self) -> u64 {
        self.0 / 86_400_000
    }

    /// Formats the UTC date and hour of this time, such as `2030-01-31T12`.
    pub(crate) fn hour(self) -> String {
        self.timestamp().strftime("%Y-%m-%dT%H").to_string()
    }

    fn timestamp(self) -> Timestamp {
        i64::try_from(self.0)
            .ok()
            .and_then(|ms| Timestamp::from_millisecond(ms).ok())
            .unwrap_or(Timestamp::MAX)
    }
}

impl fmt::Display for BackupTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", self.timestamp())
    }
}

impl Serialize for BackupTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
