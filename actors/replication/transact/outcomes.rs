//! Bounds the disk space of the outcomes that one node has recorded as a leader, and purges the old ones.
//!
//! The count is kept in memory, so it starts again with the node.

use super::request::{Transaction, TransactionBody};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use troupe_base::account::{Account, Ledger};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{BucketId, ShardIndex};
use troupe_base::job;
use troupe_base::limits::{
    OUTCOME_BYTES_MAX, OUTCOME_BYTES_PER_FREE, OUTCOME_KEPT_MS, OUTCOME_PURGE_INTERVAL_S, OUTCOME_PURGE_ROWS,
    OUTCOME_USER_BYTES_ASSURED,
};
use troupe_shard::{Shards, WriteError};
use troupe_store::lane::Owner;
use troupe_store::outcomes::{OutcomeSpan, Outcomes};
use troupe_store::{Write, outcomes};

/// Outcomes are counted together for this long.
const PERIOD_MS: u64 = 60_000;

/// The size of each ledger.
const LEDGER_BYTES: u64 = OUTCOME_BYTES_MAX / 2;

/// The bytes of outcomes that are not purged yet.
#[derive(Debug)]
pub(super) struct OutcomeBudget {
    /// When each period began, and what was recorded in it. The oldest comes first.
    periods: VecDeque<(u64, BTreeMap<OutcomeAccount, u64>)>,
    /// For outcomes without and with values, so that large jobs leave room for acknowledgements and locks.
    ledgers: [Ledger; 2],
}

/// The outcomes of one kind that an account has in a bucket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct OutcomeAccount {
    bucket: BucketId,
    owner: Account,
    has_values: bool,
    /// Deletions have a quota of their own, so that an account which has written too much can still delete.
    only_deletes: bool,
}

impl OutcomeAccount {
    pub(super) fn of(owner: Option<Account>, transaction: &Transaction) -> OutcomeAccount {
        let has_values = matches!(transaction.body, TransactionBody::Take(_))
            || transaction.operations().iter().any(|operation| operation.wants_values);
        let owner = owner.unwrap_or(Account::of_key([0; 12]));
        let only_deletes = !has_values && transaction.adds_no_value();
        OutcomeAccount { bucket: transaction.partition.bucket, owner, has_values, only_deletes }
    }
}

impl Default for OutcomeBudget {
    fn default() -> OutcomeBudget {
        let ledgers = std::array::from_fn(|_| Ledger::new(LEDGER_BYTES, OUTCOME_BYTES_PER_FREE));
        OutcomeBudget { periods: VecDeque::new(), ledgers }
    }
}

impl OutcomeBudget {
    /// Whether the account may record more. `now_ms` is monotonic, and `quota` the bytes that its quotas allow.
    pub(super) fn has_room(&mut self, now_ms: u64, account: OutcomeAccount, quota: Option<u64>) -> bool {
        let is_purged = |(began, _): &mut (u64, _)| *began + PERIOD_MS + OUTCOME_KEPT_MS <= now_ms;
        while let Some((_, purged)) = self.periods.pop_front_if(is_purged) {
            purged
                .into_iter()
                .for_each(|(account, bytes)| self.ledger(account).release(account.owner, bytes));
        }
        let held: u64 = self.periods.iter().filter_map(|(_, accounts)| accounts.get(&account)).sum();
        let ledger = self.ledger(account);
        let is_assured =
            ledger.held(account.owner) < OUTCOME_USER_BYTES_ASSURED && ledger.total() < LEDGER_BYTES;
        (is_assured || ledger.fits(account.owner, 1)) && quota.is_none_or(|quota| held < quota)
    }

    pub(super) fn charge(&mut self, now_ms: u64, account: OutcomeAccount, bytes: u64) {
        self.ledger(account).charge(account.owner, bytes);
        match self.periods.back_mut().filter(|(began, _)| now_ms < began + PERIOD_MS) {
            Some((_, accounts)) => *accounts.entry(account).or_default() += bytes,
            None => self.periods.push_back((now_ms, [(account, bytes)].into())),
        }
    }

    fn ledger(&mut self, account: OutcomeAccount) -> &mut Ledger {
        &mut self.ledgers[usize::from(account.has_values)]
    }
}

/// Purges for as long as the node runs. It blocks its thread with store reads.
pub async fn keep_purging(shards: Shards) {
    job::every(Duration::from_secs(OUTCOME_PURGE_INTERVAL_S), async move || {
        let upto_ms = shards.time().read().deletes_upto.0.saturating_sub(OUTCOME_KEPT_MS);
        for shard in ShardIndex::all() {
            if let Err(error) = purge(&shards, shard, upto_ms).await {
                log::warn!("shard {shard}: cannot purge old outcomes in this pass: {}", error.with_source());
            }
        }
    })
    .await;
}

async fn purge(shards: &Shards, shard: ShardIndex, upto_ms: u64) -> Result<(), WriteError> {
    let mut span = OutcomeSpan { after: None, upto_ms };
    loop {
        let began = monotonic_now();
        let purged = outcomes::ids(&shards.store().snapshot()?, shard, span, OUTCOME_PURGE_ROWS)?;
        let Some(last) = purged.last() else { return Ok(()) };
        span.after = Some(*last);
        let write = Write::Outcomes { shard, added: Outcomes::default(), purged, grows: false };
        shards.lane().store(Owner::Repair, vec![write]).await?;
        job::rest(began, 1).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::limits::{OUTCOME_PART_BYTES, QUOTA_USER_OUTCOME_BYTES_MIN};

    #[test]
    fn a_steady_user_always_has_room_and_one_without_room_can_delete() {
        let owner = Account::of_key([1; 12]).user("bucket", "u/");
        let writes =
            OutcomeAccount { bucket: BucketId([1; 32]), owner, has_values: false, only_deletes: false };
        let mut budget = OutcomeBudget::default();
        let quota = Some(QUOTA_USER_OUTCOME_BYTES_MIN);
        let end_ms = 3 * OUTCOME_KEPT_MS;
        for now_ms in (0..end_ms).step_by(1000) {
            assert!(budget.has_room(now_ms, writes, quota));
            budget.charge(now_ms, writes, 20 * (1 + 100) * OUTCOME_PART_BYTES as u64);
        }
        budget.charge(end_ms, writes, QUOTA_USER_OUTCOME_BYTES_MIN / 2);
        assert!(!budget.has_room(end_ms, writes, quota));
        assert!(budget.has_room(end_ms, OutcomeAccount { only_deletes: true, ..writes }, quota));
    }

    #[test]
    fn greedy_users_leave_room_for_others_and_get_their_own_back_after_the_purge() {
        let key = OutcomeAccount {
            bucket: BucketId([1; 32]),
            owner: Account::of_key([1; 12]),
            has_values: true,
            only_deletes: false,
        };
        let user =
            |number: u8| OutcomeAccount { owner: key.owner.user("bucket", &number.to_string()), ..key };
        let mut budget = OutcomeBudget::default();
        budget.charge(0, key, 1 << 20);
        for greedy in (0..30).map(user) {
            while budget.has_room(1, greedy, None) {
                budget.charge(1, greedy, 1 << 20);
            }
        }
        let accounts = [user(0), OutcomeAccount { has_values: false, ..user(0) }, user(30), key];
        assert_eq!(
            accounts.map(|account| budget.has_room(OUTCOME_KEPT_MS, account, None)),
            [false, true, true, true]
        );
        assert!(!budget.has_room(OUTCOME_KEPT_MS, key, Some(1 << 20)));
        assert!(budget.has_room(OUTCOME_KEPT_MS + PERIOD_MS, user(0), Some(1)));
    }
}
