//! Quotas, as the coordinator of a write enforces them. It knows the bucket's, and the write brings those of its caller.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use troupe_base::ids::BucketId;
use troupe_store::totals::Growth;

/// What one write may add: the tightest of the quotas that apply to it. The order of fields is the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quota {
    /// Items, deleted ones included.
    pub items: Option<QuotaLimit>,
    /// Bytes of keys, values and overhead.
    pub bytes: Option<QuotaLimit>,
    /// Bytes of each kind of outcomes that a leader keeps for the caller.
    pub outcome_bytes_max: Option<u64>,
}

/// One limit, and how much of it is known to be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuotaLimit {
    pub max: u64,
    pub used: u64,
    /// Whose they are.
    pub owner: QuotaOwner,
}

/// Whom a quota limits. The order of the variants is the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum QuotaOwner {
    Bucket,
    /// An access key, with its users.
    Key,
    /// A user, by the policy of its credentials.
    User,
    /// A user, by its share of the bucket's or the key's quota.
    UserShare,
}

/// Returns the quota of a bucket, or `None` if it has none.
pub type QuotaLookup = Arc<dyn Fn(BucketId) -> Option<Quota> + Send + Sync>;

/// A write would exceed a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum QuotaExceeded {
    /// Too many items.
    #[error(
        "{}, nothing was stored: have the quota raised, or delete items and wait. {}", .0.describe("items"), TOMBSTONES
    )]
    Items(QuotaLimit),
    /// Too many bytes.
    #[error(
        "{}, nothing was stored: have the quota raised, or delete values. {}, each with its keys and some overhead",
        .0.describe("bytes of keys and values"), TOMBSTONES
    )]
    Bytes(QuotaLimit),
    /// The quota of the bucket or the key, as a user sees it.
    #[error(
        "a quota that these credentials share with others has too little room, nothing was stored: have it raised, or \
         delete values. {}",
        TOMBSTONES
    )]
    Common,
}

const TOMBSTONES: &str =
    "Deleted items and moved jobs count until their tombstones are collected (after a day by default)";

impl QuotaExceeded {
    /// The refusal for a user, whose message must not tell what others store.
    #[must_use]
    pub fn for_user(self) -> QuotaExceeded {
        let (QuotaExceeded::Items(limit) | QuotaExceeded::Bytes(limit)) = self else { return self };
        match limit.owner {
            QuotaOwner::Bucket | QuotaOwner::Key => QuotaExceeded::Common,
            QuotaOwner::User | QuotaOwner::UserShare => self,
        }
    }
}

impl Quota {
    /// Refuses growth that does not fit. Shrinking always fits.
    pub fn check(self, growth: Growth) -> Result<(), QuotaExceeded> {
        if let Some(items) = self.items.filter(|items| growth.items > items.room()) {
            return Err(QuotaExceeded::Items(items));
        }
        if let Some(bytes) = self.bytes.filter(|bytes| growth.bytes > bytes.room()) {
            return Err(QuotaExceeded::Bytes(bytes));
        }
        Ok(())
    }

    /// The quota that allows only what both allow. If both have the same room, a refusal names this one.
    #[must_use]
    pub fn and(self, other: Quota) -> Quota {
        let tighter = |both: [Option<QuotaLimit>; 2]| both.into_iter().flatten().min_by_key(|one| one.room());
        Quota {
            items: tighter([self.items, other.items]),
            bytes: tighter([self.bytes, other.bytes]),
            outcome_bytes_max: self.outcome_bytes_max.into_iter().chain(other.outcome_bytes_max).min(),
        }
    }

    /// The quota with `factor` times as many items and bytes.
    #[must_use]
    pub fn times(self, factor: u64) -> Quota {
        let raise = |one: QuotaLimit| QuotaLimit { max: one.max.saturating_mul(factor), ..one };
        Quota { items: self.items.map(raise), bytes: self.bytes.map(raise), ..self }
    }
}

impl QuotaLimit {
    /// What remains free. It is never negative.
    pub fn room(self) -> i64 {
        i64::try_from(self.max.saturating_sub(self.used)).unwrap_or(i64::MAX)
    }

    fn describe(self, unit: &str) -> String {
        let QuotaLimit { max, used, owner } = self;
        let name = match owner {
            QuotaOwner::Bucket => "the bucket",
            QuotaOwner::Key => "the access key",
            QuotaOwner::User | QuotaOwner::UserShare => "the prefix of these credentials",
        };
        // The size of a share follows from what the others store.
        if owner == QuotaOwner::UserShare {
            return format!("{name} holds {used} {unit} and would exceed its share of a common quota");
        }
        format!("{name} may hold {max} {unit} and holds {used}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_must_fit_every_quota_and_shrinking_always_does() {
        let [items, bytes, wide] = [(10, 9), (100, 200), (50, 0)].map(|(max, used)| QuotaLimit {
            max,
            used,
            owner: QuotaOwner::Bucket,
        });
        let quota = Quota { items: Some(items), bytes: Some(wide), ..Quota::default() };
        let quota = quota.and(Quota { bytes: Some(bytes), ..Quota::default() });
        let growth = |items, bytes| Growth { items, bytes };
        assert_eq!(quota.check(growth(1, 0)), Ok(()));
        assert_eq!(quota.check(growth(2, 0)), Err(QuotaExceeded::Items(items)));
        assert_eq!(quota.check(growth(0, 1)), Err(QuotaExceeded::Bytes(bytes)));
        assert_eq!(quota.check(growth(-1, -50)), Ok(()));
        assert_eq!(Quota::default().check(growth(i64::MAX, i64::MAX)), Ok(()), "there is no quota");
    }
}
