//! Quotas, as enforced by the coordinator of a write. The coordinator looks up the bucket's quota,
//! and the write request carries the quotas of its caller.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use troupe_base::ids::BucketId;
use troupe_base::limits::{
    FREE_SPACE_DIVISOR, QUOTA_ALLOWANCE_BYTES_MIN, QUOTA_TOMBSTONE_BYTES,
    QUOTA_USER_ALLOWANCE_BYTES_MIN,
};
use troupe_store::totals::Growth;

/// The limits on how much one write may add. Each limit is the tightest of the quotas that apply to
/// the write. The order of the fields is part of the wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quota {
    /// The limit on the number of items that have a value.
    pub items: Option<QuotaLimit>,
    /// The limit on the total bytes of items that have a value, including keys, values and
    /// overhead.
    pub bytes: Option<QuotaLimit>,
    /// The limit on the total bytes of deleted items (tombstones), including keys and overhead.
    pub tombstone_bytes: Option<QuotaLimit>,
    pub idempotency_records: IdempotencyLimits,
}

/// The limits in bytes on the idempotency records that a leader keeps per bucket, per access key
/// and per user. The current usage is not included, because only the leader knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IdempotencyLimits {
    pub bucket: Option<u64>,
    /// The limit for an access key and all its users together.
    pub key: Option<u64>,
    pub user: Option<u64>,
}

/// One limit of a quota, with its currently known usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QuotaLimit {
    pub max: u64,
    pub used: u64,
    /// The bucket, access key or user to which the limit applies.
    pub owner: QuotaOwner,
}

/// The kind of entity to which a quota applies. The order of the variants is part of the wire
/// format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum QuotaOwner {
    Bucket,
    /// An access key and all its users together.
    Key,
    /// A user, limited by the policy of the user's temporary credentials.
    User,
    /// A user, limited to a share of the bucket's or the access key's quota.
    UserShare,
}

/// A callback that returns the quota of a bucket, or `None` if the bucket has no quota.
pub type QuotaLookup = Arc<dyn Fn(BucketId) -> Option<Quota> + Send + Sync>;

/// A write would exceed a quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum QuotaExceeded {
    /// The write would exceed the limit on the number of items.
    #[error("{}, nothing was stored: have the quota raised, or delete items", .0.describe("items"))]
    Items(QuotaLimit),
    /// The write would exceed the limit on the total size of items.
    #[error("{}, nothing was stored: have the quota raised, or delete values", .0.describe("bytes of keys and values"))]
    Bytes(QuotaLimit),
    /// The write would exceed the quota of the bucket or the access key. Users receive this
    /// variant, which has no details, so that they cannot learn how much others store.
    #[error(
        "a quota that these credentials share with others has too little room, nothing was stored: have it raised, or \
         delete values. If tombstones have filled it, deleting does not help"
    )]
    Common,
    /// The write would exceed the limit on the total size of tombstones.
    #[error(
        "{}, nothing was stored. Deleted items and moved jobs leave tombstones, which are collected after a day by \
         default. To write at once, have {} raised well above the bytes of these tombstones: their allowance is at \
         least that large", .0.describe("bytes of tombstones"), .0.owner.setting()
    )]
    Tombstones(QuotaLimit),
}

impl QuotaExceeded {
    /// Returns the error to show to a user with temporary credentials. An error about the bucket's
    /// or the access key's quota becomes `Common`, so that the message does not reveal how much
    /// others store.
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
    /// Creates the quota of `owner` from its configured limits and its current usage `used`.
    ///
    /// The limit for tombstones is derived from `bytes_max`, or else from `items_max`, and has a
    /// minimum. That minimum is capped at a fraction of `free_bytes`, the free space of this node's
    /// store.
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

    /// Returns an error if `growth` would exceed any of the limits. Zero or negative growth always
    /// passes, even if a limit is already exceeded.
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

    /// Returns the remaining capacity under each limit, or `i64::MAX` where there is no limit.
    pub fn room(self) -> Growth {
        let room = |limit: Option<QuotaLimit>| limit.map_or(i64::MAX, QuotaLimit::room);
        Growth {
            items: room(self.items),
            bytes: room(self.bytes),
            tombstone_bytes: room(self.tombstone_bytes),
        }
    }

    /// Combines two quotas by keeping, for each kind of limit, the limit with less remaining
    /// capacity. On a tie, the limit of `self` is kept and appears in errors. For idempotency
    /// records, the limits of `self` take precedence.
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

    /// Returns the quota with its limits on items, bytes and tombstones multiplied by `factor`.
    #[must_use]
    pub fn times(self, factor: u64) -> Quota {
        self.map(Growth::default(), |one, _| QuotaLimit {
            max: one.max.saturating_mul(factor),
            ..one
        })
    }

    /// Returns the quota with `change` applied to its limits on items, bytes and tombstones.
    /// `change` receives each limit and the corresponding field of `amounts`.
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
    /// Returns the name of the setting that controls this owner's byte limit, for error messages.
    fn setting(self) -> &'static str {
        match self {
            QuotaOwner::Bucket => "the bucket's --max-size",
            QuotaOwner::Key => "the key's --stored-bytes",
            QuotaOwner::User | QuotaOwner::UserShare => "storedBytes of these credentials",
        }
    }
}

impl QuotaLimit {
    /// Returns the remaining capacity, `max - used`, or zero if the limit is already exceeded.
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
        // Do not show the size of a share, because it would reveal how much other users store.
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
