//! Bounds the disk space of the outcomes that one node has recorded as a leader, and purges the old
//! ones.
//!
//! An outcome counts in three *pools*: those of its bucket, its key and the node. A [`Ledger`]
//! divides each among its accounts. The count is kept in memory, because a stored outcome does not
//! name its owner. So it starts again with the node. But the node's pool shrinks with all outcomes
//! in its store, whichever process recorded them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use troupe_base::account::{Account, Ledger};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{BucketId, ShardIndex};
use troupe_base::job;
use troupe_base::limits::{
    FREE_SPACE_DIVISOR, OUTCOME_BYTES_MAX, OUTCOME_BYTES_MIN, OUTCOME_BYTES_PER_FREE,
    OUTCOME_KEPT_MS, OUTCOME_PART_BYTES, OUTCOME_PURGE_INTERVAL_S, OUTCOME_PURGE_ROWS,
    OUTCOME_USER_BYTES_ASSURED,
};
use troupe_base::lock;
use troupe_quorum::message::transaction::{
    ItemOperation, OperationResult, OutcomePool, RequestOutcome, Transaction, TransactionBody,
};
use troupe_shard::{OutcomeLimits, Quota, Shards, WriteError};
use troupe_store::lane::Owner;
use troupe_store::outcomes::{OutcomeSpan, Outcomes};
use troupe_store::{Write, outcomes};

/// Outcomes are counted together for this long.
const PERIOD_MS: u64 = 60_000;

/// The outcomes that are not purged yet. Clones share them.
#[derive(Clone)]
pub struct OutcomeBudget {
    pools: Arc<Mutex<Pools>>,
    started: Instant,
}

/// Room for the largest outcome that a request can have. It is released on drop.
pub(super) struct OutcomeReservation {
    budget: OutcomeBudget,
    account: OutcomeAccount,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Pools {
    /// When each period began, and what was recorded in it. The oldest comes first.
    periods: VecDeque<(u64, BTreeMap<OutcomeAccount, u64>)>,
    /// What is recorded or reserved.
    ledgers: BTreeMap<(OutcomePool, OutcomeKind), Ledger>,
    /// When a pool last had no room, and for which bucket.
    last_refusal: Option<(u64, BucketId)>,
}

/// Each kind has pools of its own. So large jobs leave room for locks, and an account which has
/// written too much can delete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum OutcomeKind {
    Values,
    Deletions,
    Rest,
}

/// The outcomes of one kind that an account has in a bucket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct OutcomeAccount {
    bucket: BucketId,
    owner: Account,
    kind: OutcomeKind,
}

impl Default for OutcomeBudget {
    fn default() -> OutcomeBudget {
        OutcomeBudget {
            pools: Arc::default(),
            started: monotonic_now(),
        }
    }
}

impl OutcomeBudget {
    /// `None` if the transaction has no id, or there is no room. `free_bytes` is the space of this
    /// node's store, and `stored_bytes` what outcomes take there.
    pub(super) fn reserve(
        &self,
        owner: Option<Account>,
        transaction: &Transaction,
        quota: Option<Quota>,
        mut free_bytes: u64,
        stored_bytes: u64,
    ) -> Option<OutcomeReservation> {
        transaction.once?;
        let operations = transaction.operations();
        let reads = operations.iter().any(|operation| operation.wants_values);
        let only_deletes = !reads && transaction.adds_no_value();
        // A store that is nearly full must not refuse what empties it.
        if only_deletes && free_bytes / FREE_SPACE_DIVISOR < OUTCOME_BYTES_MIN {
            free_bytes = u64::MAX;
        }
        let free_bytes = free_bytes.saturating_sub(stored_bytes);
        let (kind, values) = if reads || matches!(transaction.body, TransactionBody::Take(_)) {
            (OutcomeKind::Values, transaction.answer_bytes_max)
        } else {
            (
                if only_deletes {
                    OutcomeKind::Deletions
                } else {
                    OutcomeKind::Rest
                },
                0,
            )
        };
        let key_bytes = |operation: &ItemOperation| operation.sort_key.as_str().len();
        let bytes = size(operations.iter().map(key_bytes)).saturating_add(values as u64);
        let owner = owner.unwrap_or(Account::of_key([0; 12]));
        let account = OutcomeAccount {
            bucket: transaction.partition.bucket,
            owner,
            kind,
        };
        let (mut pools, now_ms) = self.lock();
        let is_reserved = pools.reserve(
            now_ms,
            account,
            bytes,
            quota.unwrap_or_default().outcomes,
            free_bytes,
        );
        is_reserved.then(|| OutcomeReservation {
            budget: self.clone(),
            account,
            bytes,
        })
    }

    /// Replaces a reservation by the outcome, if that is recorded. Repetitions are charged too.
    pub(super) fn record(
        &self,
        mut room: OutcomeReservation,
        transaction: &Transaction,
        outcome: &RequestOutcome,
    ) {
        let bytes = match outcome {
            _ if !transaction.ends_with(outcome) => return,
            Ok(results) => size(results.iter().map(OperationResult::bytes)),
            Err(WriteError::ConditionFailed(failed)) => {
                size(failed.iter().map(|item| item.sort_key.as_str().len()))
            }
            Err(_) => OUTCOME_PART_BYTES as u64,
        };
        let (mut pools, now_ms) = self.lock();
        pools.release(room.account, std::mem::take(&mut room.bytes));
        pools.record(now_ms, room.account, bytes);
    }

    /// The bytes that a pool holds.
    pub fn bytes(&self, pool: OutcomePool) -> u64 {
        let (pools, _) = self.lock();
        let kinds = pools
            .ledgers
            .range((pool, OutcomeKind::Values)..=(pool, OutcomeKind::Rest));
        kinds.map(|(_, ledger)| ledger.total()).sum()
    }

    /// A bucket whose pools have lately had no room.
    pub fn short_bucket(&self) -> Option<BucketId> {
        let (pools, now_ms) = self.lock();
        pools
            .last_refusal
            .filter(|(at_ms, _)| now_ms < at_ms + OUTCOME_KEPT_MS)
            .map(|(_, bucket)| bucket)
    }

    fn lock(&self) -> (MutexGuard<'_, Pools>, u64) {
        let mut pools = lock(&self.pools);
        let now_ms = u64::try_from(monotonic_now().duration_since(self.started).as_millis())
            .unwrap_or(u64::MAX);
        pools.forget_purged(now_ms);
        (pools, now_ms)
    }
}

impl Drop for OutcomeReservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.lock().0.release(self.account, self.bytes);
        }
    }
}

/// What an outcome counts whose parts have these bytes of keys and values.
fn size(parts: impl Iterator<Item = usize>) -> u64 {
    parts.fold(OUTCOME_PART_BYTES, |sum, bytes| {
        sum + OUTCOME_PART_BYTES + bytes
    }) as u64
}

impl OutcomeAccount {
    fn pools(self) -> [(OutcomePool, OutcomeKind); 3] {
        [
            OutcomePool::Node,
            OutcomePool::Bucket(self.bucket),
            OutcomePool::Key(self.owner.key()),
        ]
        .map(|pool| (pool, self.kind))
    }
}

impl Pools {
    fn reserve(
        &mut self,
        now_ms: u64,
        account: OutcomeAccount,
        bytes: u64,
        limits: OutcomeLimits,
        free_bytes: u64,
    ) -> bool {
        let pools = account.pools();
        let of_node = self.ledgers.get(&pools[0]);
        if limits
            .user
            .is_some_and(|max| of_node.map_or(0, |ledger| ledger.held(account.owner)) >= max)
        {
            return false;
        }
        let space =
            free_bytes.saturating_add(of_node.map_or(0, Ledger::total)) / FREE_SPACE_DIVISOR;
        let sizes = [
            Some(space.clamp(OUTCOME_BYTES_MIN, OUTCOME_BYTES_MAX)),
            limits.bucket,
            limits.key,
        ];
        let has_room = pools.iter().zip(sizes).all(|(pool, size)| {
            let Some(size) = size else { return true };
            let mut empty = Ledger::new(size, OUTCOME_BYTES_PER_FREE);
            let ledger = self.ledgers.get_mut(pool).unwrap_or(&mut empty);
            ledger.resize(size);
            let is_small = ledger.held(account.owner).max(bytes) < OUTCOME_USER_BYTES_ASSURED;
            ledger.fits(account.owner, bytes) || (is_small && ledger.total() < size)
        });
        if has_room {
            self.charge(account, bytes);
        } else {
            self.last_refusal = Some((now_ms, account.bucket));
        }
        has_room
    }

    fn record(&mut self, now_ms: u64, account: OutcomeAccount, bytes: u64) {
        self.charge(account, bytes);
        match self
            .periods
            .back_mut()
            .filter(|(began, _)| now_ms < began + PERIOD_MS)
        {
            Some((_, accounts)) => *accounts.entry(account).or_default() += bytes,
            None => self.periods.push_back((now_ms, [(account, bytes)].into())),
        }
    }

    fn forget_purged(&mut self, now_ms: u64) {
        let is_purged = |(began, _): &mut (u64, _)| *began + PERIOD_MS + OUTCOME_KEPT_MS <= now_ms;
        while let Some((_, purged)) = self.periods.pop_front_if(is_purged) {
            purged
                .into_iter()
                .for_each(|(account, bytes)| self.release(account, bytes));
        }
    }

    fn charge(&mut self, account: OutcomeAccount, bytes: u64) {
        for pool in account.pools() {
            let ledger = self
                .ledgers
                .entry(pool)
                .or_insert_with(|| Ledger::new(0, OUTCOME_BYTES_PER_FREE));
            ledger.charge(account.owner, bytes);
        }
    }

    fn release(&mut self, account: OutcomeAccount, bytes: u64) {
        for pool in account.pools() {
            let Some(ledger) = self.ledgers.get_mut(&pool) else {
                continue;
            };
            ledger.release(account.owner, bytes);
            if ledger.total() == 0 {
                self.ledgers.remove(&pool);
            }
        }
    }
}

/// Purges for as long as the node runs. It blocks its thread with store reads.
pub async fn keep_purging(shards: Shards) {
    job::every(
        Duration::from_secs(OUTCOME_PURGE_INTERVAL_S),
        async move || {
            let upto_ms = shards
                .time()
                .now()
                .deletes_upto
                .0
                .saturating_sub(OUTCOME_KEPT_MS);
            for shard in ShardIndex::all() {
                if let Err(error) = purge(&shards, shard, upto_ms).await {
                    log::warn!(
                        "shard {shard}: cannot purge old outcomes in this pass: {}",
                        error.with_source()
                    );
                }
            }
        },
    )
    .await;
}

async fn purge(shards: &Shards, shard: ShardIndex, upto_ms: u64) -> Result<(), WriteError> {
    let mut span = OutcomeSpan {
        after: None,
        upto_ms,
    };
    loop {
        let began = monotonic_now();
        let purged = outcomes::ids(&shards.store().snapshot()?, shard, span, OUTCOME_PURGE_ROWS)?;
        let Some(last) = purged.last() else {
            return Ok(());
        };
        span.after = Some(*last);
        let write = Write::Outcomes {
            shard,
            added: Outcomes::default(),
            purged,
            grows: false,
        };
        shards.lane().store(Owner::Repair, vec![write]).await?;
        job::rest(began, 1).await;
    }
}

#[cfg(test)]
mod tests;
