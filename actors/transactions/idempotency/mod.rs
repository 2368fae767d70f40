//! Bounds the disk space of the outcomes that one node has recorded as a leader.
//!
//! A request reserves room for its largest possible outcome when it is queued. Its real outcome
//! then replaces the reservation, and counts until it is old enough to be purged.
//!
//! An outcome counts in three *pools*: those of its bucket, its key and the node. A [`Ledger`]
//! divides each among its accounts. The counts are kept in memory, because a stored outcome does
//! not name its owner, so a restart resets them. Restarts still cannot fill the disk: the node's
//! pool shrinks with all outcomes in its store, whichever process recorded them.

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

/// The outcomes that are recorded within this time are released together.
const PERIOD_MS: u64 = 60_000;

/// The outcomes that are not purged yet. Clones share them.
#[derive(Clone)]
pub struct IdempotencyBudget {
    pools: Arc<Mutex<Pools>>,
    started: Instant,
}

/// Room for the largest outcome that a request can have. It is released on drop.
pub(super) struct IdempotencyReservation {
    budget: IdempotencyBudget,
    tenant: IdempotencyTenant,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Pools {
    /// When each period began, and what was recorded in it. The oldest comes first.
    periods: VecDeque<(u64, BTreeMap<IdempotencyTenant, u64>)>,
    /// What is recorded or reserved.
    ledgers: BTreeMap<(IdempotencyPool, IdempotencyKind), Ledger>,
    /// When a pool last had no room, and for which bucket.
    last_refusal: Option<(u64, BucketId)>,
}

/// Each kind has pools of its own. So large jobs leave room for locks, and an account which has
/// written too much can delete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum IdempotencyKind {
    /// Of takes, and of transactions that return values.
    Values,
    /// Of other transactions that add no value.
    Deletions,
    Rest,
}

/// The outcomes of one kind that an account has in a bucket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct IdempotencyTenant {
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
    /// `None` if the transaction has no id, or there is no room. `free_bytes` is the space of this
    /// node's store, and `stored_bytes` what outcomes take there.
    pub(super) fn reserve(
        &self,
        owner: Option<Tenant>,
        transaction: &Transaction,
        quota: Option<Quota>,
        mut free_bytes: u64,
        stored_bytes: u64,
    ) -> Option<IdempotencyReservation> {
        transaction.once?;
        let tenant = IdempotencyTenant {
            bucket: transaction.partition.bucket,
            owner: owner.unwrap_or(Tenant::of_key([0; 12])),
            kind: IdempotencyKind::of(transaction),
        };
        let bytes = largest_size(transaction, tenant.kind);

        // A store that is nearly full must not refuse the requests that empty it.
        let only_deletes = !wants_values(transaction) && transaction.adds_no_value();
        let is_nearly_full = free_bytes / FREE_SPACE_DIVISOR < IDEMPOTENCY_BYTES_MIN;
        if only_deletes && is_nearly_full {
            free_bytes = u64::MAX;
        }

        // Stored outcomes may be from before a restart, and then no ledger counts them.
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

    /// Replaces a reservation by the outcome, if that is recorded. Repetitions are charged too.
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

        // Taking the bytes leaves nothing for the drop of `room` to release.
        let (mut pools, now_ms) = self.lock();
        pools.release(room.tenant, std::mem::take(&mut room.bytes));
        pools.record(now_ms, room.tenant, bytes);
    }

    /// The bytes that a pool holds.
    pub fn bytes(&self, pool: IdempotencyPool) -> u64 {
        let (pools, _) = self.lock();
        let kinds = pools
            .ledgers
            .range((pool, IdempotencyKind::Values)..=(pool, IdempotencyKind::Rest));
        kinds.map(|(_, ledger)| ledger.total()).sum()
    }

    /// A bucket whose pools have lately had no room.
    pub fn short_bucket(&self) -> Option<BucketId> {
        let (pools, now_ms) = self.lock();
        pools
            .last_refusal
            .filter(|(at_ms, _)| now_ms < at_ms + IDEMPOTENCY_KEPT_MS)
            .map(|(_, bucket)| bucket)
    }

    /// The pools without the outcomes that are purged by now, and the time since the start.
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

/// The [`size`] of the largest outcome that a transaction can have.
fn largest_size(transaction: &Transaction, kind: IdempotencyKind) -> u64 {
    let key_bytes = |operation: &ItemOperation| operation.sort_key.as_str().len();
    let of_keys = size(transaction.operations().iter().map(key_bytes));
    match kind {
        IdempotencyKind::Values => of_keys.saturating_add(transaction.answer_bytes_max as u64),
        IdempotencyKind::Deletions | IdempotencyKind::Rest => of_keys,
    }
}

/// The bytes that an outcome is charged. `parts` are the bytes of the keys and values of each of
/// its results.
fn size(parts: impl Iterator<Item = usize>) -> u64 {
    parts.fold(IDEMPOTENCY_PART_BYTES, |sum, bytes| {
        sum + IDEMPOTENCY_PART_BYTES + bytes
    }) as u64
}

impl IdempotencyTenant {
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
    /// Charges `bytes` to the account if all its pools have room. Returns whether they had.
    fn reserve(
        &mut self,
        now_ms: u64,
        tenant: IdempotencyTenant,
        bytes: u64,
        limits: IdempotencyLimits,
        free_bytes: u64,
    ) -> bool {
        let [node, bucket, key] = tenant.pools();
        let of_node = self.ledgers.get(&node);

        // A user that has used up its own allowance is no sign that a pool is short.
        let held = of_node.map_or(0, |ledger| ledger.held(tenant.owner));
        if limits.user.is_some_and(|max| held >= max) {
            return false;
        }

        // The node's pool is a share of the free space and of what the pool holds already.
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

        // Outcomes of other accounts cannot be evicted, so a small account may exceed its share.
        let is_small = ledger.held(owner).max(bytes) < IDEMPOTENCY_USER_BYTES_ASSURED;
        ledger.fits(owner, bytes) || (is_small && ledger.total() < size)
    }

    fn record(&mut self, now_ms: u64, tenant: IdempotencyTenant, bytes: u64) {
        self.charge(tenant, bytes);
        match self
            .periods
            .back_mut()
            .filter(|(began, _)| now_ms < began + PERIOD_MS)
        {
            Some((_, tenants)) => *tenants.entry(tenant).or_default() += bytes,
            None => self.periods.push_back((now_ms, [(tenant, bytes)].into())),
        }

        // That bounds their number, and lets the purge stop at the first one that it keeps.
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

    fn charge(&mut self, tenant: IdempotencyTenant, bytes: u64) {
        for pool in tenant.pools() {
            let ledger = self
                .ledgers
                .entry(pool)
                .or_insert_with(|| Ledger::new(0, IDEMPOTENCY_BYTES_PER_FREE));
            ledger.charge(tenant.owner, bytes);
        }
        self.assert_invariants(tenant);
    }

    fn release(&mut self, tenant: IdempotencyTenant, bytes: u64) {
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

    fn assert_invariants(&self, tenant: IdempotencyTenant) {
        if !cfg!(debug_assertions) {
            return;
        }

        let [node, bucket, key] = tenant.pools().map(|pool| {
            let ledger = self.ledgers.get(&pool);
            ledger.map_or(0, |ledger| ledger.held(tenant.owner))
        });
        debug_assert_eq!(key, node, "an outcome counts for its key and for the node");
        debug_assert!(bucket <= node, "a bucket's outcomes count for the node");
    }
}

#[cfg(test)]
mod tests;
