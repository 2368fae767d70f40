//! Quotas, as the coordinator of a write enforces them. It knows the bucket's, and the write brings
//! those of its caller.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use troupe_base::ids::BucketId;
use troupe_base::limits::{
    FREE_SPACE_DIVISOR, QUOTA_ALLOWANCE_BYTES_MIN, QUOTA_TOMBSTONE_BYTES,
    QUOTA_USER_ALLOWANCE_BYTES_MIN,
};
use troupe_store::totals::Growth;

/// What one write may add: the tightest of the quotas that apply to it. The order of fields is the
/// wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quota {
    /// Items that have a value.
    pub items: Option<QuotaLimit>,
    /// Bytes of their keys, values and overhead.
    pub bytes: Option<QuotaLimit>,
    /// Bytes of the keys and overhead of deleted items.
    pub tombstone_bytes: Option<QuotaLimit>,
    pub idempotency_records: IdempotencyLimits,
}

/// Bytes of each kind of outcomes that a leader keeps. Only the leader knows how many are used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IdempotencyLimits {
    pub bucket: Option<u64>,
    /// For the access key with its users.
    pub key: Option<u64>,
    pub user: Option<u64>,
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
    #[error("{}, nothing was stored: have the quota raised, or delete items", .0.describe("items"))]
    Items(QuotaLimit),
    /// Too many bytes.
    #[error("{}, nothing was stored: have the quota raised, or delete values", .0.describe("bytes of keys and values"))]
    Bytes(QuotaLimit),
    /// The quota of the bucket or the key, as a user sees it.
    #[error(
        "a quota that these credentials share with others has too little room, nothing was stored: have it raised, or \
         delete values. If tombstones have filled it, deleting does not help"
    )]
    Common,
    /// Too many deleted items.
    #[error(
        "{}, nothing was stored. Deleted items and moved jobs leave tombstones, which are collected after a day by \
         default. To write at once, have {} raised well above the bytes of these tombstones: their allowance is at \
         least that large", .0.describe("bytes of tombstones"), .0.owner.setting()
    )]
    Tombstones(QuotaLimit),
}

impl QuotaExceeded {
    /// The refusal for a user, whose message must not tell what others store.
    #[must_use]
    pub fn for_user(self) -> QuotaExceeded {
        let (QuotaExceeded::Items(limit)
        | QuotaExceeded::Bytes(limit)
        | QuotaExceeded::Tombstones(limit)) = self
        else {
            return self;
        };
        match limit.owner {
            QuotaOwner::Bucket | QuotaOwner::Key => QuotaExceeded::Common,
            QuotaOwner::User | QuotaOwner::UserShare => self,
        }
    }
}

impl Quota {
    /// The limits of `owner`, who stores `used`, with their allowance for tombstones. `free_bytes`
    /// is the space of this node's store.
    pub fn new(
        owner: QuotaOwner,
        items_max: Option<u64>,
        bytes_max: Option<u64>,
        used: Growth,
        free_bytes: u64,
    ) -> Quota {
        let limit = |max, used: i64| QuotaLimit {
            max,
            used: used.max(0).unsigned_abs(),
            owner,
        };

        let least = if owner == QuotaOwner::User {
            QUOTA_USER_ALLOWANCE_BYTES_MIN
        } else {
            QUOTA_ALLOWANCE_BYTES_MIN
        };
        let least = least.min(free_bytes / FREE_SPACE_DIVISOR);
        let tombstones_max =
            bytes_max.or(items_max.map(|max| max.saturating_mul(QUOTA_TOMBSTONE_BYTES)));

        Quota {
            items: items_max.map(|max| limit(max, used.items)),
            bytes: bytes_max.map(|max| limit(max, used.bytes)),
            tombstone_bytes: tombstones_max.map(|max| limit(max.max(least), used.tombstone_bytes)),
            idempotency_records: IdempotencyLimits::default(),
        }
    }

    /// Refuses growth that does not fit. Shrinking always fits.
    pub fn check(self, growth: Growth) -> Result<(), QuotaExceeded> {
        let fits = |limit: Option<QuotaLimit>, amount| {
            limit
                .filter(|limit| amount > limit.room())
                .map_or(Ok(()), Err)
        };
        fits(self.items, growth.items).map_err(QuotaExceeded::Items)?;
        fits(self.bytes, growth.bytes).map_err(QuotaExceeded::Bytes)?;
        fits(self.tombstone_bytes, growth.tombstone_bytes).map_err(QuotaExceeded::Tombstones)
    }

    /// The largest growth that fits.
    pub fn room(self) -> Growth {
        let room = |limit: Option<QuotaLimit>| limit.map_or(i64::MAX, QuotaLimit::room);
        Growth {
            items: room(self.items),
            bytes: room(self.bytes),
            tombstone_bytes: room(self.tombstone_bytes),
        }
    }

    /// The quota that allows only what both allow. If both have the same room, a refusal names this
    /// one.
    #[must_use]
    pub fn and(self, other: Quota) -> Quota {
        let tighter =
            |both: [Option<QuotaLimit>; 2]| both.into_iter().flatten().min_by_key(|one| one.room());
        Quota {
            items: tighter([self.items, other.items]),
            bytes: tighter([self.bytes, other.bytes]),
            tombstone_bytes: tighter([self.tombstone_bytes, other.tombstone_bytes]),
            idempotency_records: IdempotencyLimits {
                bucket: self
                    .idempotency_records
                    .bucket
                    .or(other.idempotency_records.bucket),
                key: self
                    .idempotency_records
                    .key
                    .or(other.idempotency_records.key),
                user: self
                    .idempotency_records
                    .user
                    .or(other.idempotency_records.user),
            },
        }
    }

    /// The quota with `factor` times as many items, bytes and tombstones.
    #[must_use]
    pub fn times(self, factor: u64) -> Quota {
        self.map(Growth::default(), |one, _| QuotaLimit {
            max: one.max.saturating_mul(factor),
            ..one
        })
    }

    /// Changes each limit, given its quantity in `amounts`.
    #[must_use]
    pub fn map(self, amounts: Growth, change: impl Fn(QuotaLimit, i64) -> QuotaLimit) -> Quota {
        Quota {
            items: self.items.map(|limit| change(limit, amounts.items)),
            bytes: self.bytes.map(|limit| change(limit, amounts.bytes)),
            tombstone_bytes: self
                .tombstone_bytes
                .map(|limit| change(limit, amounts.tombstone_bytes)),
            idempotency_records: self.idempotency_records,
        }
    }
}

impl QuotaOwner {
    /// What sets its limit of bytes.
    fn setting(self) -> &'static str {
        match self {
            QuotaOwner::Bucket => "the bucket's --max-size",
            QuotaOwner::Key => "the key's --stored-bytes",
            QuotaOwner::User | QuotaOwner::UserShare => "storedBytes of these credentials",
        }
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
            return format!(
                "{name} holds {used} {unit} and would exceed its share of a common quota"
            );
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
        let quota = Quota {
            items: Some(items),
            bytes: Some(wide),
            ..Quota::default()
        };
        let quota = quota.and(Quota {
            bytes: Some(bytes),
            ..Quota::default()
        });
        let growth = |items, bytes| Growth {
            items,
            bytes,
            tombstone_bytes: 0,
        };
        assert_eq!(quota.check(growth(1, 0)), Ok(()));
        assert_eq!(quota.check(growth(2, 0)), Err(QuotaExceeded::Items(items)));
        assert_eq!(quota.check(growth(0, 1)), Err(QuotaExceeded::Bytes(bytes)));
        assert_eq!(quota.check(growth(-1, -50)), Ok(()));
        assert_eq!(
            Quota::default().check(growth(i64::MAX, i64::MAX)),
            Ok(()),
            "there is no quota"
        );
    }

    #[test]
    fn tombstones_get_as_much_as_the_quota_and_more_while_the_disk_has_room() {
        let room = |owner, items, bytes, free| {
            Quota::new(owner, items, bytes, Growth::default(), free)
                .room()
                .tombstone_bytes
        };
        assert_eq!(room(QuotaOwner::User, None, Some(100), u64::MAX), 128 << 20);
        assert_eq!(room(QuotaOwner::Key, None, Some(100), u64::MAX), 1 << 30);
        assert_eq!(
            [0, 8000].map(|free| room(QuotaOwner::Key, None, Some(100), free)),
            [100, 1000]
        );
        assert_eq!(room(QuotaOwner::Bucket, Some(2), None, 0), 512);
    }
}
