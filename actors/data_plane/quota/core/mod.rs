//! The quota logic, without I/O: a node's estimate of a caller's usage, when to recount that usage,
//! and which quota applies to a write.

use troupe_base::ids::BucketId;
use troupe_base::limits::{
    JOB_QUOTA_LEFT_DIVISOR, QUOTA_ALLOWANCE_BYTES_MIN, QUOTA_COUNT_AGE_MS_MAX,
    QUOTA_CREDIT_DIVISOR, QUOTA_JOB_KEY_BYTES, QUOTA_PAGE_DELAY_MS, QUOTA_PAGE_ROWS,
    QUOTA_USER_ALLOWANCE_BYTES_MIN, SORT_KEY_BYTES_MAX,
};
use troupe_causality::Value;
use troupe_control::{AccessKey, PartitionScope};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, TakeKind, TakeQuery, Transaction, TransactionBody,
};
use troupe_shard::{ItemWrite, Quota, QuotaLimit, QuotaOwner};
use troupe_store::totals::Growth;

/// The set of partitions that count towards a quota, as a list of buckets with the partitions
/// that count in each bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct QuotaScope(pub(super) Vec<(BucketId, PartitionScope)>);

#[derive(Clone, Debug)]
pub struct CallerQuotas {
    /// The bucket that the caller writes to.
    pub bucket: BucketId,
    /// The partitions that the caller's access key may write to, and the key's limit in bytes.
    /// `None` if the key has no limit.
    pub key: Option<(QuotaScope, u64)>,
    /// For temporary credentials: the partitions under their prefix, and the limit in bytes from
    /// their policy, if any.
    pub user: Option<(QuotaScope, Option<u64>)>,
    /// Whether the user shares the quotas of the access key and the bucket with other users, and so
    /// may use only a part of them.
    pub has_neighbours: bool,
}

/// One value for each of the three quota scopes that a write must fit: access key, user and bucket.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PerScope<T> {
    /// The value for the scope of all partitions that the caller's access key may write to.
    pub(super) key: T,
    /// The value for the scope of the partitions under the prefix of the caller's temporary
    /// credentials.
    pub(super) user: T,
    pub(super) bucket: T,
}

/// An upper estimate of the quota that a write needs, computed without reading any item.
#[derive(Clone, Copy, Debug)]
pub struct WriteDemand {
    /// The growth in usage if the write overwrites nothing.
    pub(super) growth: Growth,
    /// The factor by which the quota limits are multiplied for this write. It is greater than 1 for
    /// transactions that only move or take items.
    pub(super) factor: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScopeCount {
    pub(super) stored: Growth,
    /// The number of partition rows that the count had to read.
    pub(super) scanned: u64,
    /// Whether the count is missing a shard because none of that shard's replicas responded.
    pub(super) is_partial: bool,
}

/// A node's upper estimate of the usage in one quota scope: the last count, plus the writes that
/// the node has admitted since that count began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScopeUsage {
    /// The result of the last count, and the time in milliseconds at which that count ended.
    last_count: Option<(ScopeCount, u64)>,
    counts_begun: u64,
    in_flight: Growth,
    /// The growth from writes that ended before the running count began, or that a partial count
    /// may have missed. The next count that reaches all shards includes this growth.
    being_counted: Growth,
    /// The growth from writes that ended after the latest count began.
    ended: Growth,
}

/// Whether and when the usage of a quota scope must be recounted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Recount {
    NotYet,
    InBackground,
    BeforeTheWrite,
}

impl QuotaScope {
    /// Returns the scope that consists of `partitions` of `bucket`.
    pub fn new(bucket: BucketId, partitions: PartitionScope) -> QuotaScope {
        QuotaScope(vec![(bucket, partitions)])
    }

    /// Returns the scope of the partitions in `bucket` that `prefix` [covers](PartitionScope).
    pub fn of_prefix(bucket: BucketId, prefix: &str) -> QuotaScope {
        QuotaScope::new(bucket, PartitionScope::of_prefix(prefix))
    }

    /// Returns the scope of all partitions that the access key may write to.
    pub fn of_key(key: &AccessKey) -> QuotaScope {
        let covered = |bucket| PartitionScope::of_permission(key.prefixes(bucket).write.as_ref());
        let writable = key
            .buckets()
            .filter(|bucket| key.permissions(*bucket).write);
        let mut areas: Vec<_> = writable.map(|bucket| (bucket, covered(bucket))).collect();
        areas.sort_unstable();
        QuotaScope(areas)
    }
}

impl<T> PerScope<T> {
    /// Applies `change` to the values for the access key, the user and the bucket, in that order,
    /// which is also the lock order.
    pub(super) fn map<U>(self, mut change: impl FnMut(T) -> U) -> PerScope<U> {
        PerScope {
            key: change(self.key),
            user: change(self.user),
            bucket: change(self.bucket),
        }
    }

    pub(super) fn each_ref(&self) -> PerScope<&T> {
        PerScope {
            key: &self.key,
            user: &self.user,
            bucket: &self.bucket,
        }
    }

    pub(super) fn into_values(self) -> impl Iterator<Item = T> {
        [self.key, self.user, self.bucket].into_iter()
    }
}

impl PerScope<Quota> {
    /// Combines the quotas of the access key, the user and the bucket into one quota that enforces
    /// all three.
    pub(super) fn combined(self) -> Quota {
        self.key.and(self.user).and(self.bucket)
    }
}

impl CallerQuotas {
    /// Computes the quotas of the access key, the user and the bucket for a write, given the
    /// `usage` of each scope. The shards count the bucket's stored usage, so only the writes in
    /// flight are added to `bucket`.
    pub(super) fn quotas(
        &self,
        bucket: Quota,
        usage: PerScope<ScopeUsage>,
        factor: u64,
        free_bytes: u64,
    ) -> PerScope<Quota> {
        let bucket = usage.bucket.with_writes_in_flight(bucket);
        let key_max = self.key.as_ref().map(|(_, max)| *max);
        let mut of_key = Quota::new(
            QuotaOwner::Key,
            None,
            key_max,
            usage.key.estimate(),
            free_bytes,
        );
        of_key.idempotency_records.key = key_max.map(|max| max.max(QUOTA_ALLOWANCE_BYTES_MIN));

        let with_user = |user: Quota| PerScope {
            key: of_key,
            user,
            bucket,
        };
        let unshared = |of_user: Quota| with_user(of_user).map(|quota| quota.times(factor));
        let Some((_, bytes_max)) = self.user else {
            return unshared(Quota::default());
        };

        let mut own = Quota::new(
            QuotaOwner::User,
            None,
            bytes_max,
            usage.user.estimate(),
            free_bytes,
        );
        let smallest = [bucket, of_key, own]
            .into_iter()
            .filter_map(|quota| Some(quota.bytes?.max))
            .min();
        own.idempotency_records.user = smallest.map(|max| max.max(QUOTA_USER_ALLOWANCE_BYTES_MIN));
        if !self.has_neighbours {
            return unshared(own);
        }

        let is_move = factor > 1;
        let share = share(bucket.and(of_key), usage.user, bytes_max, is_move);
        with_user(own.times(factor).and(share))
    }
}

/// Returns the share of the `common` quotas (of the access key and the bucket) that one user may
/// fill.
///
/// The share is half of what the other users leave free, or more if the write only moves jobs
/// (`is_move`). In bytes, it is never less than the user's own limit `bytes_max`.
fn share(mut common: Quota, user: ScopeUsage, bytes_max: Option<u64>, is_move: bool) -> Quota {
    let part = |common: QuotaLimit, counted: i64| {
        let available = common.room().saturating_add(counted).unsigned_abs();
        let left = if is_move {
            available.div_ceil(JOB_QUOTA_LEFT_DIVISOR)
        } else {
            available / 2
        };
        QuotaLimit {
            max: available - left,
            used: 0,
            owner: QuotaOwner::UserShare,
        }
    };

    // A user's allowance for tombstones can be far above the user's byte limit. Users with a byte
    // limit therefore share only half of the common allowance, so that a few of them cannot use up
    // the room that is guaranteed to other users.
    if bytes_max.is_some()
        && let Some(tombstones) = &mut common.tombstone_bytes
    {
        tombstones.max /= 2;
    }

    let share = common
        .map(user.counted(), part)
        .map(user.estimate(), add_used);

    let assured = bytes_max.map_or(0, |max| i64::try_from(max).unwrap_or(i64::MAX));
    let assured = Growth {
        items: 0,
        bytes: assured,
        tombstone_bytes: assured,
    };
    let at_least = |share: QuotaLimit, least: i64| QuotaLimit {
        max: share.max.max(least.unsigned_abs()),
        ..share
    };
    share.map(assured, at_least)
}

fn add_used(limit: QuotaLimit, more: i64) -> QuotaLimit {
    QuotaLimit {
        used: limit.used.saturating_add_signed(more),
        ..limit
    }
}

impl WriteDemand {
    /// Estimates the quota that plain (non-transactional) writes need, assuming that each creates a
    /// new item.
    pub fn of_writes<'w>(writes: impl IntoIterator<Item = &'w ItemWrite>) -> WriteDemand {
        let growth = |write: &ItemWrite| {
            let key_bytes = write.sort_key.as_str().len();
            let bytes = write.value.bytes().map_or(0, <[u8]>::len);
            let expires = write.value.expiry().is_some();
            Growth::of_new_item(&write.partition, key_bytes, bytes, expires)
        };
        WriteDemand {
            growth: writes
                .into_iter()
                .map(growth)
                .fold(Growth::default(), Growth::and),
            factor: 1,
        }
    }

    pub fn of_transaction(transaction: &Transaction) -> WriteDemand {
        let item = |key_bytes, bytes, expires| {
            Growth::of_new_item(&transaction.partition, key_bytes, bytes, expires)
        };
        // Moving a job adds only the tombstone under its old key.
        let moved = |key_bytes| Growth {
            items: 0,
            bytes: 0,
            ..item(key_bytes, 0, false)
        };

        let growth = |operation: &ItemOperation| {
            let key_bytes = operation.sort_key.as_str().len();
            let bytes = operation.value_bytes();
            match &operation.action {
                None | Some(ItemAction::Set(Value::Tombstone)) => Growth::default(),
                Some(ItemAction::Set(value) | ItemAction::Insert(_, value)) => {
                    item(key_bytes, bytes, value.expiry().is_some())
                }
                Some(ItemAction::Add { expiry, .. } | ItemAction::Touch(expiry)) => {
                    // Assume the longest possible decimal sum.
                    item(key_bytes, "-9223372036854775808".len(), expiry.is_some())
                }
                Some(ItemAction::Enqueue { value, .. }) => item(
                    key_bytes + QUOTA_JOB_KEY_BYTES,
                    bytes,
                    value.expiry().is_some(),
                ),
                Some(ItemAction::Requeue { .. }) => moved(key_bytes),
            }
        };

        let leased = match transaction.body {
            TransactionBody::Take(TakeQuery {
                kind: TakeKind::Lease { .. },
                items_max,
                ..
            }) => items_max,
            TransactionBody::Take(_) | TransactionBody::Operations(_) => 0,
        };
        // Only the leader knows the keys of the leased jobs, so assume the maximum key length.
        let moves = std::iter::repeat_n(moved(SORT_KEY_BYTES_MAX), leased);

        let growth = transaction
            .operations()
            .iter()
            .map(growth)
            .chain(moves)
            .fold(Growth::default(), Growth::and);
        WriteDemand {
            growth,
            factor: transaction.quota_factor(),
        }
    }

    /// Returns the amount to reserve: the write's growth, capped at the room left in `quota`.
    /// Reserving more is unnecessary, because the coordinator rejects a write that exceeds that
    /// room.
    pub(super) fn within(self, quota: Quota) -> Growth {
        self.growth.combine(quota.room(), i64::min)
    }
}

impl ScopeUsage {
    pub(super) fn counted(&self) -> Growth {
        self.last_count.map_or_default(|(count, _)| count.stored)
    }

    pub(super) fn counts_begun(&self) -> u64 {
        self.counts_begun
    }

    /// Returns whether this node may admit `growth` without recounting the scope. The cluster's
    /// `nodes` do not see each other's admitted writes, so each node may use only a fraction of the
    /// remaining room between counts.
    pub(super) fn has_credit(&self, quota: Quota, growth: Growth, nodes: usize) -> bool {
        let parts = (QUOTA_CREDIT_DIVISOR * nodes.max(1) as u64).cast_signed();
        let uncounted = self.admitted().and(growth);
        let at_all_nodes = uncounted.map(|amount| amount.saturating_mul(parts));
        quota.check(at_all_nodes).is_ok()
    }

    /// Returns whether a write has added to the usage since the latest count began.
    pub(super) fn has_changed(&self) -> bool {
        self.ended != Growth::default()
    }

    pub(super) fn recount(&self, now_ms: u64, is_wanted: bool) -> Recount {
        let Some((count, ended_ms)) = self.last_count else {
            return Recount::BeforeTheWrite;
        };
        let age_ms = now_ms.saturating_sub(ended_ms);
        let is_due = is_wanted || age_ms >= QUOTA_COUNT_AGE_MS_MAX;
        let is_short = count.scanned < QUOTA_PAGE_ROWS as u64;

        if is_wanted && is_short {
            Recount::BeforeTheWrite
        } else if is_due && self.delay_left_ms(now_ms) == 0 {
            Recount::InBackground
        } else {
            Recount::NotYet
        }
    }

    /// Returns how many milliseconds must pass before the next count may start. The delay grows
    /// with the size of the last count, so that a caller who keeps writing to a full quota cannot
    /// keep a thread busy with counting.
    pub(super) fn delay_left_ms(&self, now_ms: u64) -> u64 {
        let (count, ended_ms) = self.last_count.unwrap_or_default();
        (ended_ms + count.scanned * QUOTA_PAGE_DELAY_MS / QUOTA_PAGE_ROWS as u64)
            .saturating_sub(now_ms)
    }

    pub(super) fn begin_count(&mut self) {
        self.counts_begun += 1;
        self.being_counted = self.being_counted.and(std::mem::take(&mut self.ended));
        self.assert_invariants();
    }

    /// Records the result of a count that ended at `now_ms`.
    ///
    /// A partial count never lowers the usage estimate, because the missing usage may be in the
    /// shards that did not respond. It raises the estimate only if it finds more than was expected.
    pub(super) fn end_count(&mut self, now_ms: u64, mut count: ScopeCount) {
        let expected = self.counted().and(self.being_counted);
        self.being_counted = Growth::default();
        if count.is_partial {
            count.stored = count.stored.combine(self.counted(), i64::max);
            let missing = expected.combine(count.stored, i64::saturating_sub);
            self.being_counted = missing.map(|amount| amount.max(0));
        }
        self.last_count = Some((count, now_ms));
        self.assert_invariants();
    }

    pub(super) fn begin_write(&mut self, reserved: Growth) {
        self.in_flight = self.in_flight.and(reserved);
        self.assert_invariants();
    }

    pub(super) fn end_write(&mut self, reserved: Growth, may_be_stored: bool) {
        self.in_flight = self.in_flight.and(reserved.map(i64::saturating_neg));
        if may_be_stored {
            self.ended = self.ended.and(reserved);
        }
        self.assert_invariants();
    }

    fn with_writes_in_flight(&self, quota: Quota) -> Quota {
        quota.map(self.in_flight, add_used)
    }

    fn admitted(&self) -> Growth {
        self.in_flight.and(self.being_counted).and(self.ended)
    }

    fn estimate(&self) -> Growth {
        self.counted().and(self.admitted())
    }

    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        let frees_nothing = |growth: Growth| growth == growth.map(|amount| amount.max(0));
        debug_assert!(
            frees_nothing(self.in_flight),
            "a write releases only what it has reserved"
        );
        debug_assert!(
            frees_nothing(self.ended) && frees_nothing(self.being_counted),
            "only a count lowers the estimate of what is stored"
        );
    }
}

#[cfg(test)]
mod tests;
