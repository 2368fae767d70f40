//! Limits the disk space of the idempotency records (the stored results of transactions) that one
//! node has written as a leader.
//!
//! When a request is queued, it reserves space for its largest possible record. The actual record
//! then replaces the reservation, and is counted until it is old enough to be purged.
//!
//! A record counts against three *pools*: those of its bucket, its access key and the node. A
//! [`Ledger`] divides each pool among its tenants. The counts are kept in memory, because a stored
//! record does not identify its owner, so a restart resets them. Restarts still cannot fill the
//! disk, because the node's pool shrinks with the total size of the records in its store, including
//! those from before the restart.

mod purge;

pub use purge::keep_purging;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::BucketId;
use troupe_base::limits::{
    FREE_SPACE_DIVISOR, IDEMPOTENCY_BYTES_MAX, IDEMPOTENCY_BYTES_MIN, IDEMPOTENCY_BYTES_PER_FREE,
    IDEMPOTENCY_KEPT_MS, IDEMPOTENCY_PART_BYTES, IDEMPOTENCY_USER_BYTES_ASSURED,
};
use troupe_base::lock;
use troupe_base::tenant::{Ledger, Tenant};
use troupe_quorum::message::transaction::{
    IdempotencyPool, ItemOperation, OperationResult, RequestResult, Transaction, TransactionBody,
};
use troupe_shard::{IdempotencyLimits, Quota, WriteError};

/// The length of an accounting period. The space of all idempotency records that are written in one
/// period is released together.
const PERIOD_MS: u64 = 60_000;

/// Tracks and limits the disk space of the idempotency records that this node has written as a
/// leader and that are not purged yet. Clones share the same state.
#[derive(Clone)]
pub struct IdempotencyBudget {
    pools: Arc<Mutex<Pools>>,
    started: Instant,
}

/// Space that is reserved for the largest idempotency record that a request can produce. The space
/// is released on drop.
pub(super) struct IdempotencyReservation {
    budget: IdempotencyBudget,
    tenant: BudgetKey,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Pools {
    /// The start time of each accounting period, and the bytes recorded per tenant in that period.
    /// The oldest period comes first.
    periods: VecDeque<(u64, BTreeMap<BudgetKey, u64>)>,
    /// The recorded and reserved bytes, per pool and kind of record.
    ledgers: BTreeMap<(IdempotencyPool, IdempotencyKind), Ledger>,
    /// The time and the bucket of the last reservation that failed because a pool was full.
    last_refusal: Option<(u64, BucketId)>,
}

/// The category of an idempotency record. Each category has separate pools, so that large job
/// payloads leave space for locks, and a tenant that has written too much can still delete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum IdempotencyKind {
    /// Records of takes, and of transactions that return values.
    Values,
    /// Records of the remaining transactions that add no value, such as deletions.
    Deletions,
    Rest,
}

/// The unit to which idempotency records are charged: one tenant, in one bucket, for one kind of
/// record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct BudgetKey {
    bucket: BucketId,
    owner: Tenant,
    kind: IdempotencyKind,
}

impl Default for IdempotencyBudget {
    fn default() -> IdempotencyBudget {
        IdempotencyBudget {
            pools: Arc::default(),
            started: monotonic_now(),
        }
    }
}

impl IdempotencyBudget {
    /// Reserves space for the largest idempotency record that `transaction` can produce. Returns
    /// `None` if the transaction has no idempotency key, or if there is not enough space.
    ///
    /// `free_bytes` is the free space of this node's store, and `stored_bytes` is the size of the
    /// idempotency records that the store already contains.
    pub(super) fn reserve(
        &self,
        owner: Option<Tenant>,
        transaction: &Transaction,
        quota: Option<Quota>,
        mut free_bytes: u64,
        stored_bytes: u64,
    ) -> Option<IdempotencyReservation> {
        transaction.once?;
        let tenant = BudgetKey {
            bucket: transaction.partition.bucket,
            owner: owner.unwrap_or(Tenant::of_key([0; 12])),
            kind: IdempotencyKind::of(transaction),
        };
        let bytes = largest_size(transaction, tenant.kind);

        // A store that is nearly full must not reject the requests that free space.
        let only_deletes = !wants_values(transaction) && transaction.adds_no_value();
        let is_nearly_full = free_bytes / FREE_SPACE_DIVISOR < IDEMPOTENCY_BYTES_MIN;
        if only_deletes && is_nearly_full {
            free_bytes = u64::MAX;
        }

        // Stored records may date from before a restart, in which case no ledger counts them.
        let free_bytes = free_bytes.saturating_sub(stored_bytes);
        let limits = quota.unwrap_or_default().idempotency_records;
        let (mut pools, now_ms) = self.lock();
        let is_reserved = pools.reserve(now_ms, tenant, bytes, limits, free_bytes);
        is_reserved.then(|| IdempotencyReservation {
            budget: self.clone(),
            tenant,
            bytes,
        })
    }

    /// Releases the reservation `room`, and charges the actual size of the idempotency record
    /// instead. Nothing is charged if `result` is not final, because it is then not stored. A retry
    /// is charged again.
    pub(super) fn record(
        &self,
        mut room: IdempotencyReservation,
        transaction: &Transaction,
        result: &RequestResult,
    ) {
        if !transaction.ends_with(result) {
            return;
        }

        let bytes = match result {
            Ok(results) => size(results.iter().map(OperationResult::bytes)),
            Err(WriteError::ConditionFailed(failed)) => {
                size(failed.iter().map(|item| item.sort_key.as_str().len()))
            }
            Err(_) => IDEMPOTENCY_PART_BYTES as u64,
        };

        // Reset `room.bytes`, so that dropping `room` does not release the bytes a second time.
        let (mut pools, now_ms) = self.lock();
        pools.release(room.tenant, std::mem::take(&mut room.bytes));
        pools.record(now_ms, room.tenant, bytes);
    }

    /// Returns the bytes that are recorded or reserved in `pool`, summed over all kinds of record.
    pub fn bytes(&self, pool: IdempotencyPool) -> u64 {
        let (pools, _) = self.lock();
        let kinds = pools
            .ledgers
            .range((pool, IdempotencyKind::Values)..=(pool, IdempotencyKind::Rest));
        kinds.map(|(_, ledger)| ledger.total()).sum()
    }

    /// Returns the bucket of the last reservation that failed because a pool was full, if that
    /// happened within the last [`IDEMPOTENCY_KEPT_MS`].
    pub fn short_bucket(&self) -> Option<BucketId> {
        let (pools, now_ms) = self.lock();
        pools
            .last_refusal
            .filter(|(at_ms, _)| now_ms < at_ms + IDEMPOTENCY_KEPT_MS)
            .map(|(_, bucket)| bucket)
    }

    /// Locks the pools, and releases the space of the records that are old enough to have been
    /// purged. Also returns the milliseconds since the budget was created.
    fn lock(&self) -> (MutexGuard<'_, Pools>, u64) {
        let mut pools = lock(&self.pools);
        let now_ms = u64::try_from(monotonic_now().duration_since(self.started).as_millis())
            .unwrap_or(u64::MAX);
        pools.forget_purged(now_ms);
        (pools, now_ms)
    }
}

impl Drop for IdempotencyReservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.lock().0.release(self.tenant, self.bytes);
        }
    }
}

impl IdempotencyKind {
    fn of(transaction: &Transaction) -> IdempotencyKind {
        if wants_values(transaction) || matches!(transaction.body, TransactionBody::Take(_)) {
            IdempotencyKind::Values
        } else if transaction.adds_no_value() {
            IdempotencyKind::Deletions
        } else {
            IdempotencyKind::Rest
        }
    }
}

fn wants_values(transaction: &Transaction) -> bool {
    let operations = transaction.operations();
    operations.iter().any(|operation| operation.wants_values)
}

/// Returns the [`size`] of the largest idempotency record that `transaction` can produce.
fn largest_size(transaction: &Transaction, kind: IdempotencyKind) -> u64 {
    let key_bytes = |operation: &ItemOperation| operation.sort_key.as_str().len();
    let of_keys = size(transaction.operations().iter().map(key_bytes));
    match kind {
        IdempotencyKind::Values => of_keys.saturating_add(transaction.answer_bytes_max as u64),
        IdempotencyKind::Deletions | IdempotencyKind::Rest => of_keys,
    }
}

/// Returns the bytes that are charged for an idempotency record, including a fixed overhead.
/// `parts` yields the size of the keys and values of each operation result.
fn size(parts: impl Iterator<Item = usize>) -> u64 {
    parts.fold(IDEMPOTENCY_PART_BYTES, |sum, bytes| {
        sum + IDEMPOTENCY_PART_BYTES + bytes
    }) as u64
}

impl BudgetKey {
    fn pools(self) -> [(IdempotencyPool, IdempotencyKind); 3] {
        [
            IdempotencyPool::Node,
            IdempotencyPool::Bucket(self.bucket),
            IdempotencyPool::Key(self.owner.key()),
        ]
        .map(|pool| (pool, self.kind))
    }
}

impl Pools {
    /// Charges `bytes` to `tenant` if its own limit and the pools of the node, the bucket and the
    /// access key all allow it. Returns whether the bytes were charged.
    fn reserve(
        &mut self,
        now_ms: u64,
        tenant: BudgetKey,
        bytes: u64,
        limits: IdempotencyLimits,
        free_bytes: u64,
    ) -> bool {
        let [node, bucket, key] = tenant.pools();
        let of_node = self.ledgers.get(&node);

        // A user that has reached its own limit does not indicate a full pool, so `last_refusal` is
        // not set.
        let held = of_node.map_or(0, |ledger| ledger.held(tenant.owner));
        if limits.user.is_some_and(|max| held >= max) {
            return false;
        }

        // The size of the node's pool is a fraction of the free space plus the pool's current
        // contents.
        let space = free_bytes.saturating_add(of_node.map_or(0, Ledger::total));
        let node_size =
            (space / FREE_SPACE_DIVISOR).clamp(IDEMPOTENCY_BYTES_MIN, IDEMPOTENCY_BYTES_MAX);

        let mut fits = |pool, size| self.fits(pool, size, tenant.owner, bytes);
        let has_room = fits(node, node_size)
            && limits.bucket.is_none_or(|size| fits(bucket, size))
            && limits.key.is_none_or(|size| fits(key, size));
        if has_room {
            self.charge(tenant, bytes);
        } else {
            self.last_refusal = Some((now_ms, tenant.bucket));
        }
        has_room
    }

    /// Sets the `size` of a pool, and returns whether `owner` may add `bytes` to it.
    fn fits(
        &mut self,
        pool: (IdempotencyPool, IdempotencyKind),
        size: u64,
        owner: Tenant,
        bytes: u64,
    ) -> bool {
        let mut empty = Ledger::new(size, IDEMPOTENCY_BYTES_PER_FREE);
        let ledger = self.ledgers.get_mut(&pool).unwrap_or(&mut empty);
        ledger.resize(size);

        // The records of other tenants cannot be evicted, so a tenant with little usage may exceed
        // its fair share.
        let is_small = ledger.held(owner).max(bytes) < IDEMPOTENCY_USER_BYTES_ASSURED;
        ledger.fits(owner, bytes) || (is_small && ledger.total() < size)
    }

    fn record(&mut self, now_ms: u64, tenant: BudgetKey, bytes: u64) {
        self.charge(tenant, bytes);
        match self
            .periods
            .back_mut()
            .filter(|(began, _)| now_ms < began + PERIOD_MS)
        {
            Some((_, tenants)) => *tenants.entry(tenant).or_default() += bytes,
            None => self.periods.push_back((now_ms, [(tenant, bytes)].into())),
        }

        // This bounds the number of periods, and lets `forget_purged` stop at the first period that
        // it keeps.
        debug_assert!(
            self.periods
                .iter()
                .is_sorted_by(|(a, _), (b, _)| a + PERIOD_MS <= *b),
            "periods ascend and do not overlap"
        );
    }

    fn forget_purged(&mut self, now_ms: u64) {
        let is_purged =
            |(began, _): &mut (u64, _)| *began + PERIOD_MS + IDEMPOTENCY_KEPT_MS <= now_ms;
        while let Some((_, purged)) = self.periods.pop_front_if(is_purged) {
            purged
                .into_iter()
                .for_each(|(tenant, bytes)| self.release(tenant, bytes));
        }
    }

    fn charge(&mut self, tenant: BudgetKey, bytes: u64) {
        for pool in tenant.pools() {
            let ledger = self
                .ledgers
                .entry(pool)
                .or_insert_with(|| Ledger::new(0, IDEMPOTENCY_BYTES_PER_FREE));
            ledger.charge(tenant.owner, bytes);
        }
        self.assert_invariants(tenant);
    }

    fn release(&mut self, tenant: BudgetKey, bytes: u64) {
        for pool in tenant.pools() {
            let Some(ledger) = self.ledgers.get_mut(&pool) else {
                debug_assert_eq!(bytes, 0, "a pool stays until all its bytes are released");
                continue;
            };
            ledger.release(tenant.owner, bytes);
            if ledger.total() == 0 {
                self.ledgers.remove(&pool);
            }
        }
        self.assert_invariants(tenant);
    }

    fn assert_invariants(&self, tenant: BudgetKey) {
        if !cfg!(debug_assertions) {
            return;
        }

        let [node, bucket, key] = tenant.pools().map(|pool| {
            let ledger = self.ledgers.get(&pool);
            ledger.map_or(0, |ledger| ledger.held(tenant.owner))
        });
        debug_assert_eq!(
            key, node,
            "an idempotency record counts for its access key and for the node"
        );
        debug_assert!(
            bucket <= node,
            "a bucket's idempotency records count for the node"
        );
    }
}

#[cfg(test)]
mod tests;
