//! What a node knows of a caller's usage, when it has to count again, and which quota follows for a write.

use crate::transact::{ItemAction, ItemOperation, TakeKind, TakeQuery, Transaction, TransactionBody};
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_base::limits::{
    JOB_QUOTA_LEFT_DIVISOR, OUTCOME_QUOTA_BYTES_MIN, QUOTA_COUNT_AGE_MS_MAX, QUOTA_CREDIT_DIVISOR,
    QUOTA_JOB_KEY_BYTES, QUOTA_PAGE_PAUSE_MS, QUOTA_PAGE_ROWS, QUOTA_USER_OUTCOME_BYTES_MIN,
    SORT_KEY_BYTES_MAX,
};
use troupe_causality::Value;
use troupe_control::AccessKey;
use troupe_shard::{ItemWrite, Quota, QuotaLimit, QuotaOwner};
use troupe_store::totals::Growth;

/// The partitions that count towards a quota: a prefix in each of some buckets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct QuotaScope(pub(super) Vec<(BucketId, String)>);

#[derive(Clone, Debug)]
pub struct CallerQuotas {
    /// The bucket that it writes to.
    pub bucket: BucketId,
    /// Where its key may write, and the key's limit of bytes, if that has one.
    pub key: Option<(QuotaScope, u64)>,
    /// For a user: the prefix, and the policy's limit of bytes.
    pub user: Option<(QuotaScope, Option<u64>)>,
}

/// What a write asks of the quotas, judged without reading an item.
#[derive(Clone, Copy, Debug)]
pub struct WriteDemand {
    /// Its growth if it overwrites nothing.
    pub(super) growth: Growth,
    /// The multiple of each quota that it may fill.
    pub(super) factor: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScopeCount {
    pub(super) stored: Growth,
    /// Partitions that had to be read.
    pub(super) scanned: u64,
    /// Whether some shard had no replica that answered.
    pub(super) is_partial: bool,
}

/// A node's upper estimate of one scope's usage: the last count, and what the node has admitted since it began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScopeUsage {
    /// With the time at which it ended.
    last_count: Option<(ScopeCount, u64)>,
    counts_begun: u64,
    in_flight: Growth,
    /// Writes that ended before the running count began. That count includes them.
    being_counted: Growth,
    /// Writes that ended later.
    ended: Growth,
}

/// When a scope is to be counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Recount {
    NotYet,
    InBackground,
    BeforeTheWrite,
}

impl QuotaScope {
    /// The partitions of a bucket that begin with `prefix`.
    pub fn of_prefix(bucket: BucketId, prefix: &str) -> QuotaScope {
        QuotaScope(vec![(bucket, prefix.to_owned())])
    }

    /// The partitions that a key may write to.
    pub fn of_key(key: &AccessKey) -> QuotaScope {
        let prefix = |bucket| key.prefixes(bucket).write.as_ref().map_or("", PartitionKey::as_str).to_owned();
        let writable = key.buckets().filter(|bucket| key.permissions(*bucket).write);
        let mut areas: Vec<_> = writable.map(|bucket| (bucket, prefix(bucket))).collect();
        areas.sort_unstable();
        QuotaScope(areas)
    }
}

impl CallerQuotas {
    /// The quotas of the key, the user and the bucket, given their usage. The shards count the bucket, so only its writes in
    /// flight are added to `bucket`.
    pub(super) fn quotas(
        &self,
        bucket: Quota,
        [key, user, in_bucket]: [ScopeUsage; 3],
        factor: u64,
    ) -> [Quota; 3] {
        let bucket = in_bucket.with_writes_in_flight(bucket);
        let of_bytes = |max: u64, usage: ScopeUsage, owner| {
            let bytes = Some(QuotaLimit { max, used: usage.estimate().bytes.unsigned_abs(), owner });
            Quota { items: None, bytes, outcome_bytes_max: Some(max.max(OUTCOME_QUOTA_BYTES_MIN)) }
        };
        let of_key =
            self.key.as_ref().map(|(_, max)| of_bytes(*max, key, QuotaOwner::Key)).unwrap_or_default();
        let unshared = |of_user: Quota| [of_key, of_user, bucket].map(|quota| quota.times(factor));
        let Some((scope, bytes_max)) = &self.user else { return unshared(Quota::default()) };
        let mut own = bytes_max.map(|max| of_bytes(max, user, QuotaOwner::User)).unwrap_or_default();
        let smallest = [bucket, of_key, own].into_iter().filter_map(|quota| Some(quota.bytes?.max)).min();
        own.outcome_bytes_max = smallest.map(|max| max.max(QUOTA_USER_OUTCOME_BYTES_MIN));
        // Credentials for all partitions have no neighbours to leave room for.
        if scope.0.iter().any(|(_, prefix)| prefix.is_empty()) {
            return unshared(own);
        }
        [of_key, own.times(factor).and(share(bucket.and(of_key), user, *bytes_max, factor > 1)), bucket]
    }
}

/// A user's part of the `common` quotas: half of what the others leave, and more for moves of jobs. It is at least the
/// user's own limit of bytes.
fn share(common: Quota, user: ScopeUsage, bytes_max: Option<u64>, is_move: bool) -> Quota {
    let part = |common: QuotaLimit, counted: i64| {
        let available = common.room().saturating_add(counted).unsigned_abs();
        available - if is_move { available.div_ceil(JOB_QUOTA_LEFT_DIVISOR) } else { available / 2 }
    };
    let limit = |max, used: i64| QuotaLimit { max, used: used.unsigned_abs(), owner: QuotaOwner::UserShare };
    // A lease reserves room for short keys, but the jobs that no count includes may have had the longest.
    let unreserved =
        if is_move { user.admitted().items.unsigned_abs() * SORT_KEY_BYTES_MAX as u64 } else { 0 };
    let counted = user.counted();
    let used = user.estimate();
    let bytes = |common| part(common, counted.bytes).max(bytes_max.unwrap_or(0)).saturating_sub(unreserved);
    Quota {
        items: common.items.map(|common| limit(part(common, counted.items), used.items)),
        bytes: common.bytes.map(|common| limit(bytes(common), used.bytes)),
        outcome_bytes_max: None,
    }
}

impl WriteDemand {
    /// The demand of plain writes.
    pub fn of_writes<'w>(writes: impl IntoIterator<Item = &'w ItemWrite>) -> WriteDemand {
        let growth = |ItemWrite { partition, sort_key, value, .. }: &ItemWrite| {
            let bytes = value.bytes().map_or(0, <[u8]>::len);
            Growth::of_new_item(partition, sort_key.as_str().len(), bytes, value.expiry().is_some())
        };
        WriteDemand { growth: writes.into_iter().map(growth).fold(Growth::default(), Growth::and), factor: 1 }
    }

    pub fn of_transaction(transaction: &Transaction) -> WriteDemand {
        let item = |key_bytes, bytes, expires| {
            Growth::of_new_item(&transaction.partition, key_bytes, bytes, expires)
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
                    item(key_bytes, "-9223372036854775808".len(), expiry.is_some())
                }
                Some(ItemAction::Enqueue { value, .. }) => {
                    item(key_bytes + QUOTA_JOB_KEY_BYTES, bytes, value.expiry().is_some())
                }
                Some(ItemAction::Requeue { .. }) => item(key_bytes, 0, false),
            }
        };
        let leased = match transaction.body {
            TransactionBody::Take(TakeQuery { kind: TakeKind::Lease { .. }, items_max, .. }) => items_max,
            TransactionBody::Take(_) | TransactionBody::Operations(_) => 0,
        };
        let moves = std::iter::repeat_n(item(QUOTA_JOB_KEY_BYTES, 0, false), leased);
        let growth =
            transaction.operations().iter().map(growth).chain(moves).fold(Growth::default(), Growth::and);
        WriteDemand { growth, factor: transaction.quota_factor() }
    }

    /// What has to be reserved. The coordinator refuses more than `quota` has room for.
    pub(super) fn within(self, quota: Quota) -> Growth {
        let least =
            |wanted: i64, limit: Option<QuotaLimit>| limit.map_or(wanted, |limit| wanted.min(limit.room()));
        Growth { items: least(self.growth.items, quota.items), bytes: least(self.growth.bytes, quota.bytes) }
    }
}

impl ScopeUsage {
    pub(super) fn counted(&self) -> Growth {
        self.last_count.map(|(count, _)| count.stored).unwrap_or_default()
    }

    pub(super) fn counts_begun(&self) -> u64 {
        self.counts_begun
    }

    /// Whether this node may admit `growth` without a new count. The other `nodes` do not learn what it admits, so it gets
    /// only a part of the room.
    pub(super) fn has_credit(&self, quota: Quota, growth: Growth, nodes: usize) -> bool {
        let Growth { items, bytes } = self.admitted().and(growth);
        let parts = (QUOTA_CREDIT_DIVISOR * nodes.max(1) as u64).cast_signed();
        quota.check(Growth { items: items.saturating_mul(parts), bytes: bytes.saturating_mul(parts) }).is_ok()
    }

    /// Whether a write has ended that no count includes.
    pub(super) fn has_changed(&self) -> bool {
        self.ended != Growth::default()
    }

    pub(super) fn recount(&self, now_ms: u64, is_wanted: bool) -> Recount {
        let Some((count, ended_ms)) = self.last_count else { return Recount::BeforeTheWrite };
        let age_ms = now_ms.saturating_sub(ended_ms);
        let pages = count.scanned / QUOTA_PAGE_ROWS as u64;
        if is_wanted && pages == 0 {
            Recount::BeforeTheWrite
        } else if (is_wanted || age_ms >= QUOTA_COUNT_AGE_MS_MAX) && self.pause_left_ms(now_ms) == 0 {
            Recount::InBackground
        } else {
            Recount::NotYet
        }
    }

    /// How long the next count has to wait, so that the writes of a full caller do not keep a thread counting.
    pub(super) fn pause_left_ms(&self, now_ms: u64) -> u64 {
        let (count, ended_ms) = self.last_count.unwrap_or_default();
        (ended_ms + count.scanned * QUOTA_PAGE_PAUSE_MS / QUOTA_PAGE_ROWS as u64).saturating_sub(now_ms)
    }

    pub(super) fn begin_count(&mut self) {
        self.counts_begun += 1;
        self.being_counted = self.being_counted.and(std::mem::take(&mut self.ended));
    }

    /// A partial count frees nothing.
    pub(super) fn end_count(&mut self, now_ms: u64, mut count: ScopeCount) {
        if count.is_partial {
            let old = self.counted();
            let new = count.stored;
            count.stored = Growth { items: old.items.max(new.items), bytes: old.bytes.max(new.bytes) };
        }
        self.last_count = Some((count, now_ms));
        self.being_counted = Growth::default();
    }

    pub(super) fn begin_write(&mut self, reserved: Growth) {
        self.in_flight = self.in_flight.and(reserved);
    }

    pub(super) fn end_write(&mut self, reserved: Growth, may_be_stored: bool) {
        self.in_flight = self.in_flight.and(Growth { items: -reserved.items, bytes: -reserved.bytes });
        if may_be_stored {
            self.ended = self.ended.and(reserved);
        }
    }

    fn with_writes_in_flight(&self, quota: Quota) -> Quota {
        let add = |limit: Option<QuotaLimit>, more| {
            limit.map(|limit| QuotaLimit { used: limit.used.saturating_add_signed(more), ..limit })
        };
        Quota {
            items: add(quota.items, self.in_flight.items),
            bytes: add(quota.bytes, self.in_flight.bytes),
            ..quota
        }
    }

    fn admitted(&self) -> Growth {
        self.in_flight.and(self.being_counted).and(self.ended)
    }

    fn estimate(&self) -> Growth {
        self.counted().and(self.admitted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::{Partition, PartitionKey, SortKey};

    fn bytes(bytes: i64) -> Growth {
        Growth { items: 0, bytes }
    }

    fn counted(stored: i64, scanned: u64) -> ScopeUsage {
        let mut usage = ScopeUsage::default();
        usage.end_count(0, ScopeCount { stored: bytes(stored), scanned, is_partial: false });
        usage
    }

    fn quota(max: u64, used: u64) -> Quota {
        Quota { bytes: Some(QuotaLimit { max, used, owner: QuotaOwner::Bucket }), ..Quota::default() }
    }

    #[test]
    fn a_count_replaces_only_the_writes_that_ended_before_it_began() {
        let mut usage = counted(0, 0);
        usage.begin_write(bytes(1 + 10 + 100 + 1000));
        usage.end_write(bytes(1), true);
        usage.begin_count();
        usage.end_write(bytes(10), true);
        usage.end_write(bytes(100), false);
        assert_eq!(usage.estimate(), bytes(1011));
        usage.end_count(0, ScopeCount { stored: bytes(5), ..ScopeCount::default() });
        assert_eq!(usage.estimate(), bytes(1015));
        usage.end_count(0, ScopeCount { is_partial: true, ..ScopeCount::default() });
        assert_eq!(usage.counted(), bytes(5));
    }

    #[test]
    fn a_scope_has_changed_from_the_end_of_a_write_until_the_next_count_begins() {
        let mut usage = counted(0, 0);
        let growth = Growth { items: 2, bytes: 10 };
        let items = Some(QuotaLimit { max: 9, used: 1, owner: QuotaOwner::Bucket });
        let room = |usage: &ScopeUsage| {
            usage.with_writes_in_flight(Quota { items, ..Quota::default() }).items.unwrap().room()
        };
        usage.begin_write(growth);
        assert_eq!((usage.has_changed(), room(&usage)), (false, 6));
        usage.end_write(growth, true);
        assert_eq!((usage.has_changed(), room(&usage), usage.counts_begun()), (true, 8, 0));
        usage.begin_count();
        assert_eq!((usage.has_changed(), usage.counts_begun()), (false, 1));
    }

    #[test]
    fn a_job_reserves_room_for_its_key_but_no_more_than_there_is() {
        let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
        let growth = Growth::of_new_item(&partition, 4 + QUOTA_JOB_KEY_BYTES, 1, false);
        let action = Some(ItemAction::Enqueue { value: Value::Bytes(b"v"[..].into()), delay_ms: 0 });
        let sort_key = SortKey::new("name").unwrap();
        let job = ItemOperation { sort_key, condition: None, wants_values: false, action };
        let body = TransactionBody::Operations(vec![job]);
        let transaction = Transaction { partition, once: None, body, answer_bytes_max: 0, quota: None };
        let demand = WriteDemand::of_transaction(&transaction);
        assert_eq!(demand.within(Quota::default()), growth);
        assert_eq!(demand.within(quota(10, 3)), Growth { bytes: 7, ..growth });
    }

    #[test]
    fn the_nodes_divide_an_eighth_of_the_room() {
        let has_credit = |growth, nodes| counted(200, 0).has_credit(quota(1000, 200), bytes(growth), nodes);
        assert!(has_credit(100, 1) && !has_credit(101, 1) && has_credit(25, 4) && !has_credit(26, 4));
    }

    #[test]
    fn a_write_waits_only_for_the_first_count_and_for_short_ones() {
        let short = counted(0, 10);
        let long = counted(0, 2 * QUOTA_PAGE_ROWS as u64);
        assert_eq!(ScopeUsage::default().recount(0, false), Recount::BeforeTheWrite);
        assert_eq!(
            [short.recount(0, false), short.recount(0, true)],
            [Recount::NotYet, Recount::BeforeTheWrite]
        );
        assert_eq!(short.recount(QUOTA_COUNT_AGE_MS_MAX, false), Recount::InBackground);
        assert_eq!(
            [1, 2].map(|pages| long.recount(pages * QUOTA_PAGE_PAUSE_MS, true)),
            [Recount::NotYet, Recount::InBackground]
        );
    }

    /// The quota of a user who holds 1,000 of the 3,000 bytes in a bucket for 10,000.
    fn of_user(prefix: &str, max: Option<u64>, factor: u64, [own, all]: [Growth; 2]) -> Quota {
        let bucket = BucketId([1; 32]);
        let caller =
            CallerQuotas { bucket, key: None, user: Some((QuotaScope::of_prefix(bucket, prefix), max)) };
        let mut usage = [ScopeUsage::default(), counted(1000, 1), ScopeUsage::default()];
        usage[1].begin_write(own);
        usage[2].begin_write(all);
        caller.quotas(quota(10_000, 3000), usage, factor).into_iter().fold(Quota::default(), Quota::and)
    }

    #[test]
    fn a_user_without_a_limit_of_its_own_leaves_as_much_as_it_holds() {
        let room = |prefix, max| of_user(prefix, max, 1, [bytes(0); 2]).bytes.unwrap().room();
        assert_eq!([room("u/", None), room("u/", Some(7000)), room("", None)], [3000, 6000, 7000]);
        assert_eq!(
            of_user("u/", None, 1, [bytes(0); 2]).outcome_bytes_max,
            Some(QUOTA_USER_OUTCOME_BYTES_MIN)
        );
    }

    #[test]
    fn the_moves_of_a_user_leave_a_quarter_even_if_its_jobs_have_the_longest_keys() {
        let room = |max, items| of_user("u/", max, 4, [Growth { items, bytes: 0 }; 2]).bytes.unwrap().room();
        assert_eq!([room(None, 0), room(Some(3000), 0), room(Some(1000), 0)], [5000, 5000, 3000]);
        assert_eq!([room(None, 5), room(Some(3000), 5)], [0, 0]);
    }

    #[test]
    fn the_writes_in_flight_of_other_users_count_against_the_bucket() {
        let room = |max| of_user("u/", max, 1, [bytes(0), bytes(4000)]).bytes.unwrap().room();
        assert_eq!([room(None), room(Some(7000))], [1000, 3000]);
    }
}
