//! Lets a revocation cover temporary credentials from a backend whose clock is ahead.
//!
//! Such credentials are dated after a revocation that follows them, and would escape it. So before
//! a node accepts credentials that are dated in the future, it records their date for their access
//! key. A revocation is then dated no earlier than that record. The record is an item beside the
//! key's [revocations](crate::revocations):
//!
//! ```text
//! item     "/" and "ahead"
//! value    postcard: the credentials' date in Unix milliseconds ‖ its lead in milliseconds
//! ```

use crate::replicas::Replicas;
use crate::revocations::item_of_key;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::limits::{CLOCK_SKEW_MS, ISSUED_AHEAD_MS_MAX, WRITE_TIMEOUT_S};
use troupe_base::lock;
use troupe_causality::Value;
use troupe_control::KeyId;
use troupe_quorum::message::encode;
use troupe_shard::ItemWrite;

/// A record also stands for the credentials that are dated up to this many milliseconds later. A
/// node therefore writes at most ten records per second for a backend whose clock is ahead.
pub const ISSUED_AHEAD_STEP_MS: u64 = 100;

/// For each access key, the latest record that this node has tried to store. The inner lock is held
/// during that write, so that concurrent requests wait for it.
#[derive(Default)]
pub(crate) struct IssuerClocks(Mutex<BTreeMap<KeyId, Arc<tokio::sync::Mutex<FutureDate>>>>);

/// The date of temporary credentials that a node has received before that date.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
struct FutureDate {
    issued_ms: u64,
    /// How far `issued_ms` was ahead of the node's time. The issuer's clock leads by at least this.
    lead_ms: u64,
}

impl Replicas {
    /// Records that temporary credentials of `key` are dated `issued_ms`, if that is after `now`.
    /// `format` is the cluster's active format version.
    ///
    /// If the record cannot be stored, the credentials stay usable, so that reads survive a full
    /// disk. Only revocations through this node then know the date.
    pub async fn record_issue_date(
        &self,
        key: KeyId,
        issued_ms: u64,
        now: WallMs,
        format: FormatVersion,
    ) {
        let lead_ms = issued_ms.saturating_sub(now.0);
        if !(1..=ISSUED_AHEAD_MS_MAX).contains(&lead_ms) {
            return;
        }

        let date = FutureDate { issued_ms, lead_ms };
        let latest = self.issuer_clocks().latest(key);
        let record = async {
            let mut latest = latest.lock().await;
            if latest.is_relevant(now) && issued_ms <= latest.covered_ms() {
                return;
            }
            if stores_future_dates(format) {
                self.store_future_date(key, date, now).await;
            }
            *latest = date;
        };
        // Boxed to keep the future small for the many requests that return above.
        let limit = Duration::from_secs(WRITE_TIMEOUT_S);
        let _ = Box::pin(tokio::time::timeout(limit, record)).await;
    }

    /// Returns the earliest date for a revocation that is made at `now` and must cover the
    /// credentials of `key` that are dated in the future. The date is zero if there are no such
    /// credentials. Returns `None` if no quorum can be read.
    pub(crate) async fn earliest_revocation_ms(&self, key: KeyId, now: WallMs) -> Option<u64> {
        let (partition, sort_key) = item(key)?;
        let (mut dates, _) = self.read_values::<FutureDate>(&partition, sort_key).await?;
        dates.push(*self.issuer_clocks().latest(key).lock().await);

        let relevant = dates.into_iter().filter(|date| date.is_relevant(now));
        Some(relevant.map(|date| date.cutoff_ms(now)).max().unwrap_or(0))
    }

    /// Replaces the stored records of `key` with the latest among them and `date`.
    async fn store_future_date(&self, key: KeyId, date: FutureDate, now: WallMs) -> Option<()> {
        let (partition, sort_key) = item(key)?;
        let read = self.read_values::<FutureDate>(&partition, sort_key.clone());
        let (stored, context) = read.await?;
        let relevant = stored.into_iter().filter(|date| date.is_relevant(now));
        let latest = relevant.fold(date, Ord::max);

        let shard = partition.shard();
        let writes = Arc::new(vec![ItemWrite {
            partition,
            sort_key,
            context,
            value: Value::Bytes(encode(&latest).into()),
        }]);
        let written = self.write(&self.layout(), shard, writes).await;
        written.ok().map(drop)
    }
}

impl IssuerClocks {
    fn latest(&self, key: KeyId) -> Arc<tokio::sync::Mutex<FutureDate>> {
        Arc::clone(lock(&self.0).entry(key).or_default())
    }
}

impl FutureDate {
    /// Returns the latest date of the credentials that this record stands for.
    fn covered_ms(self) -> u64 {
        self.issued_ms + ISSUED_AHEAD_STEP_MS
    }

    /// Returns whether the record can affect a revocation at `now`. A record that is too far ahead
    /// comes from a node whose own clock was wrong, and must not lock users out.
    fn is_relevant(self, now: WallMs) -> bool {
        self.issued_ms <= now.0 + ISSUED_AHEAD_MS_MAX + CLOCK_SKEW_MS && now.0 < self.covered_ms()
    }

    /// Returns the time that the issuer's clock shows at `now`, as far as this record tells. That
    /// time also covers the credentials that the backend has issued since, but nobody has used yet.
    fn cutoff_ms(self, now: WallMs) -> u64 {
        // A date that has passed says little: the recording node's clock may have been behind.
        let is_ahead = now.0 < self.issued_ms;
        let lead_ms = if is_ahead { self.lead_ms } else { 0 };
        self.covered_ms().max(now.0 + lead_ms)
    }
}

/// Returns whether a cluster with this active format version stores [`FutureDate`]s.
fn stores_future_dates(format: FormatVersion) -> bool {
    format >= FormatVersion::V0_2
}

fn item(key: KeyId) -> Option<(Partition, SortKey)> {
    item_of_key(key, "/", "ahead")
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_quorum::message::decode;

    #[test]
    fn a_record_keeps_its_bytes() {
        let date = FutureDate {
            issued_ms: 300,
            lead_ms: 7,
        };
        assert_eq!(encode(&date)[..], [0xac, 0x02, 7]);
        assert_eq!(decode(&[0xac, 0x02, 7]).ok(), Some(date));
    }

    #[test]
    fn a_record_follows_the_issuers_clock_until_its_date_has_passed() {
        const DAY_MS: u64 = 86_400_000;
        let date = FutureDate {
            issued_ms: DAY_MS + 60_000,
            lead_ms: 60_000,
        };
        let cutoff = |now_ms| {
            let now = WallMs(now_ms);
            date.is_relevant(now).then(|| date.cutoff_ms(now) - DAY_MS)
        };
        assert_eq!(cutoff(DAY_MS), Some(60_100));
        assert_eq!(cutoff(DAY_MS + 5000), Some(65_000));
        assert_eq!(cutoff(DAY_MS + 60_000), Some(60_100));
        assert_eq!(cutoff(DAY_MS + 60_100), None);
        assert_eq!(cutoff(0), None, "the clocks were corrected by a day");
    }
}
