//! Bucket quotas, as the coordinator of a write enforces them.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use troupe_base::ids::BucketId;
use troupe_store::totals::Growth;

/// The limits of a bucket, and its usage as far as the coordinator knows. Writes in flight are not counted yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BucketQuota {
    /// The limit on items, deleted ones included.
    pub items_max: Option<u64>,
    /// The limit on bytes of keys, values and overhead.
    pub bytes_max: Option<u64>,
    /// Items that it holds.
    pub items: u64,
    /// Bytes that it holds.
    pub bytes: u64,
}

/// Returns the quota of a bucket, or `None` if it has none.
pub type QuotaLookup = Arc<dyn Fn(BucketId) -> Option<BucketQuota> + Send + Sync>;

/// A write would take a bucket over its quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum QuotaExceeded {
    /// Too many items.
    #[error(
        "the bucket may hold {max} items and holds {used}, nothing was stored: have its quota raised, or delete items \
         and wait until their tombstones are forgotten (a day by default)"
    )]
    Items {
        /// The quota.
        max: u64,
        /// The bucket's usage.
        used: u64,
    },
    /// Too many bytes.
    #[error(
        "the bucket may hold {max} bytes of keys and values and holds {used}, nothing was stored: delete items, or have its quota \
         raised"
    )]
    Bytes {
        /// The quota.
        max: u64,
        /// The bucket's usage.
        used: u64,
    },
}

impl BucketQuota {
    /// Refuses growth that does not fit. Shrinking always fits.
    pub fn check(self, growth: Growth) -> Result<(), QuotaExceeded> {
        let fits = |max: Option<u64>, used: u64, growth: i64| {
            growth <= 0 || max.is_none_or(|max| used.saturating_add_signed(growth) <= max)
        };
        let BucketQuota { items_max, bytes_max, items, bytes } = self;
        if !fits(items_max, items, growth.items) {
            return Err(QuotaExceeded::Items { max: items_max.unwrap_or_default(), used: items });
        }
        if !fits(bytes_max, bytes, growth.bytes) {
            return Err(QuotaExceeded::Bytes { max: bytes_max.unwrap_or_default(), used: bytes });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_must_fit_and_shrinking_always_does() {
        let quota = BucketQuota { items_max: Some(10), bytes_max: Some(100), items: 9, bytes: 200 };
        let growth = |items, bytes| Growth { items, bytes };
        assert_eq!(quota.check(growth(1, 0)), Ok(()));
        assert_eq!(quota.check(growth(2, 0)), Err(QuotaExceeded::Items { max: 10, used: 9 }));
        assert_eq!(quota.check(growth(0, 1)), Err(QuotaExceeded::Bytes { max: 100, used: 200 }));
        assert_eq!(quota.check(growth(-1, -50)), Ok(()));
        assert_eq!(BucketQuota::default().check(growth(i64::MAX, i64::MAX)), Ok(()), "there is no quota");
    }
}
